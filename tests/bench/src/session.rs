//! One record at a time to a consumer with a fetch session. librdkafka has no sessions, so this speaks the protocol
//! itself.

use crate::client::producer;
use crate::meter::{Meter, percentiles, round};
use crate::peer::TIMEOUT;
use crate::workload::Load;
use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use harness::connection::Connection;
use harness::requests::{fetch_partition, fetch_request, fetch_topic, produce_request};
use harness::wait::poll;
use kafka_protocol::messages::{ApiKey, FetchRequest, FetchResponse, ProduceRequest, ProduceResponse};
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
use serde_json::{Map, Value, json};
use std::net::ToSocketAddrs;
use std::time::{Duration, Instant, UNIX_EPOCH};

const FETCH_VERSION: i16 = 12;
const PRODUCE_VERSION: i16 = 9;
const WARM_UP_RECORDS: u64 = 5;

/// The session has all partitions of the topic, and only the first one gets records.
pub fn run(load: &Load) -> Result<Value> {
    if load.create {
        producer(&load.bootstrap, "0", &[])?.create_topic(&load.topic, load.partitions)?;
    }
    // The partitions of a new topic may have no leaders yet.
    let mut clients = poll(Duration::from_secs(load.seconds), || Clients::connect(load))?;
    let pause = Duration::from_secs_f64(1.0 / load.rate as f64);
    let mut deliver = |records| (0..records).map(|_| clients.deliver(pause)).collect::<Result<Vec<_>>>();
    deliver(WARM_UP_RECORDS)?;
    let meter = Meter::start(&load.pid);
    let times = deliver(load.records)?;
    let mut out = Map::new();
    meter.report(0.0, &mut out);
    out.insert("mode".into(), json!("session"));
    out.insert("records".into(), json!(load.records));
    out.insert("failed".into(), json!(0));
    out.insert("partitions".into(), json!(load.partitions));
    percentiles(times, &mut out);
    if let Some(cpu) = out.get("broker_cpu_s").and_then(Value::as_f64) {
        let per_record = round(cpu * 1e6 / load.records as f64, 1);
        out.insert("broker_cpu_us_per_record".into(), json!(per_record));
    }
    Ok(out.into())
}

/// A producer and a consumer.
struct Clients {
    producer: Connection,
    consumer: Connection,
    produce: ProduceRequest,
    /// The next request of the session.
    fetch: FetchRequest,
}

impl Clients {
    /// Opens a session at the end of the first partition.
    fn connect(load: &Load) -> Result<Self> {
        let first = load.bootstrap.split(',').next().context("no address")?;
        let partitions = (0..load.partitions as i32).map(|index| fetch_partition(index, 0, 1 << 20));
        let topic = fetch_topic(&load.topic, partitions.collect());
        let mut clients = Self {
            producer: open(load.produce_at.as_deref().unwrap_or(first))?,
            consumer: open(first)?,
            produce: produce_request(-1, &load.topic, &[(0, batch(load.size)?)]),
            fetch: fetch_request(vec![topic]).with_session_epoch(0).with_max_wait_ms(500),
        };
        let produce = clients.send_record()?;
        clients.fetch.topics[0].partitions[0].fetch_offset = clients.receive_offset(produce)?;
        let fetch = clients.send_fetch()?;
        clients.receive_record(fetch)?;
        Ok(clients)
    }

    /// Produces a record once the fetch has waited for `pause`. Returns the nanoseconds until the consumer has it.
    fn deliver(&mut self, pause: Duration) -> Result<u64> {
        let fetch = self.send_fetch()?;
        std::thread::sleep(pause);
        let start = Instant::now();
        let produce = self.send_record()?;
        self.receive_record(fetch)?;
        let time = start.elapsed();
        self.receive_offset(produce)?;
        Ok(time.as_nanos() as u64)
    }

    fn send_record(&mut self) -> Result<i32> {
        self.producer.send(ApiKey::Produce, PRODUCE_VERSION, &self.produce)
    }

    fn receive_offset(&mut self, correlation: i32) -> Result<i64> {
        let response = self
            .producer
            .receive(ApiKey::Produce, PRODUCE_VERSION, correlation, TIMEOUT)?;
        let response: ProduceResponse = response.context("the producer's connection was closed")?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        let partition = partitions.next().context("Produce: the response is empty")?;
        ensure!(partition.error_code == 0, "Produce: error {}", partition.error_code);
        Ok(partition.base_offset)
    }

    fn send_fetch(&mut self) -> Result<i32> {
        self.consumer.send(ApiKey::Fetch, FETCH_VERSION, &self.fetch)
    }

    /// Receives the response to a fetch, and fetches again until the record has come.
    fn receive_record(&mut self, mut correlation: i32) -> Result<()> {
        let start = Instant::now();
        loop {
            let response = self
                .consumer
                .receive(ApiKey::Fetch, FETCH_VERSION, correlation, TIMEOUT)?;
            let response: FetchResponse = response.context("the consumer's connection was closed")?;
            ensure!(response.error_code == 0, "Fetch: error {}", response.error_code);
            ensure!(response.session_id != 0, "the broker has opened no fetch session");
            self.fetch.session_id = response.session_id;
            self.fetch.session_epoch += 1;
            self.fetch.topics[0].partitions.truncate(1);
            let mut has_record = false;
            for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
                let index = partition.partition_index;
                let code = partition.error_code;
                ensure!(code == 0, "Fetch: error {code} in partition {index}");
                if partition.records.as_ref().is_some_and(|records| !records.is_empty()) {
                    ensure!(index == 0, "partition {index} has records: use a new topic");
                    has_record = true;
                }
            }
            if has_record {
                self.fetch.topics[0].partitions[0].fetch_offset += 1;
                return Ok(());
            }
            ensure!(start.elapsed() < TIMEOUT, "the record does not reach the consumer");
            correlation = self.send_fetch()?;
        }
    }
}

fn open(address: &str) -> Result<Connection> {
    Connection::open(address.to_socket_addrs()?.next().context("no address")?, TIMEOUT)
}

/// A batch with one record of `size` bytes.
fn batch(size: usize) -> Result<Bytes> {
    let record = Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp: UNIX_EPOCH.elapsed()?.as_millis() as i64,
        key: None,
        value: Some(vec![b' '; size].into()),
        headers: Default::default(),
    };
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, [&record], &options)?;
    Ok(batch.freeze())
}
