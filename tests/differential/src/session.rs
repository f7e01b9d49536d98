//! A scenario's run against one server: connections, steps and responses.

use crate::normal::{DAY, Normaliser, Projection};
use crate::response;
use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use harness::connection::{Connection, Received};
use harness::wait::TIMEOUT;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{CreateTopicsRequest, ListOffsetsRequest, MetadataRequest, RequestHeader, TopicName};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use uuid::Uuid;

/// The default connection of a step.
pub const MAIN: &str = "main";
/// Timeout of a response.
pub const WAIT: Duration = Duration::from_secs(20);

/// A request and its normalised response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Exchange {
    /// The step's name, unique in its scenario.
    pub step: String,
    /// API key of the request; -1 if the frame is not a request.
    pub api: i16,
    /// Version of the request.
    pub version: i16,
    /// `{"body": ..}`, `"closed"`, `"silent"` or `"undecodable"`.
    #[serde(rename = "answer")]
    pub response: Value,
}

/// A request whose response was not read yet.
struct Pending {
    step: String,
    api: i16,
    version: i16,
    correlation: i32,
}

struct Line {
    wire: Connection,
    pending: VecDeque<Pending>,
}

/// A scenario's run against one server.
pub struct Session {
    address: SocketAddr,
    scenario: &'static str,
    lines: HashMap<String, Line>,
    steps: HashSet<String>,
    exchanges: Vec<Exchange>,
    normaliser: Normaliser,
    projection: Projection,
    wait: Duration,
    correlation: i32,
    base_time: i64,
}

impl Session {
    /// Starts `scenario` against the broker at `address`.
    pub fn new(address: SocketAddr, scenario: &'static str) -> Result<Self> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64;
        let base_time = now - DAY;
        Ok(Session {
            address,
            scenario,
            lines: HashMap::new(),
            steps: HashSet::new(),
            exchanges: Vec::new(),
            normaliser: Normaliser::new(base_time, address.port(), scenario),
            projection: Projection::default(),
            wait: WAIT,
            correlation: 0,
            base_time,
        })
    }

    /// Returns the exchanges.
    pub fn finish(self) -> Vec<Exchange> {
        self.exchanges
    }

    /// A fixed time one day ago, in ms since 1970. Timestamps near it are printed as `T+n`.
    pub fn time(&self) -> i64 {
        self.base_time
    }

    /// The full name of the scenario's topic `suffix`.
    pub fn name(&self, suffix: &str) -> TopicName {
        TopicName(StrBytes::from_string(format!("d.d.{}_{suffix}", self.scenario)))
    }

    /// The name of the scenario's group `suffix`.
    pub fn group(&self, suffix: &str) -> StrBytes {
        StrBytes::from_string(format!("{}_{suffix}", self.scenario))
    }

    /// Opens a connection that the scenario uses by itself.
    pub fn connect(&self) -> Result<Connection> {
        Connection::open(self.address, TIMEOUT)
    }

    /// Records a step whose requests the scenario has sent by itself.
    pub fn record(&mut self, step: String, api: i16, version: i16, body: Value) -> Result<()> {
        let step = self.unique(step)?;
        self.exchanges.push(Exchange {
            step,
            api,
            version,
            response: serde_json::json!({ "body": body }),
        });
        Ok(())
    }

    /// Sets the projection for the following steps.
    pub fn look(&mut self, projection: Projection) {
        self.projection = projection;
    }

    /// Sets the timeout for the following responses.
    pub fn timeout(&mut self, wait: Duration) {
        self.wait = wait;
    }

    /// Sends `request` on the main connection and reads the response. Returns its default value if there is none.
    pub fn call<R>(&mut self, step: impl Into<String>, version: i16, request: &R) -> Result<R::Response>
    where
        R: Request,
        R::Response: Debug + Default,
    {
        self.call_on(MAIN, step, version, request)
    }

    /// [`Session::call`] on the connection named `line`.
    pub fn call_on<R>(&mut self, line: &str, step: impl Into<String>, version: i16, request: &R) -> Result<R::Response>
    where
        R: Request,
        R::Response: Debug + Default,
    {
        self.send_on(line, step, version, request)?;
        self.receive_on::<R>(line)
    }

    /// Sends `request` on `line`. [`Session::receive_on`] reads the response.
    pub fn send_on<R: Request>(
        &mut self,
        line: &str,
        step: impl Into<String>,
        version: i16,
        request: &R,
    ) -> Result<()> {
        let mut body = BytesMut::new();
        request.encode(&mut body, version)?;
        self.send_body_on::<R>(line, step, version, &body)
    }

    /// Sends an arbitrary `body` with a valid header of `R` on `line`.
    pub fn send_body_on<R: Request>(
        &mut self,
        line: &str,
        step: impl Into<String>,
        version: i16,
        body: &[u8],
    ) -> Result<()> {
        self.correlation += 1;
        let frame = frame::<R>(version, self.correlation, body)?;
        let mut bytes = (frame.len() as u32).to_be_bytes().to_vec();
        bytes.extend(frame);
        self.push(line, step.into(), R::KEY, version, &bytes)
    }

    /// Sends an arbitrary `body` with a valid header of `R` on the main connection, and reads the response.
    pub fn call_body<R>(&mut self, step: impl Into<String>, version: i16, body: &[u8]) -> Result<R::Response>
    where
        R: Request,
        R::Response: Debug + Default,
    {
        self.send_body_on::<R>(MAIN, step, version, body)?;
        self.receive_on::<R>(MAIN)
    }

    /// Sends a frame with an arbitrary header, whose correlation id must be `correlation`. The response is decoded as
    /// the response to `R` in `response_version`.
    pub fn call_frame<R>(
        &mut self,
        step: impl Into<String>,
        frame: &[u8],
        correlation: i32,
        response_version: i16,
    ) -> Result<R::Response>
    where
        R: Request,
        R::Response: Debug + Default,
    {
        let mut bytes = (frame.len() as u32).to_be_bytes().to_vec();
        bytes.extend(frame);
        self.call_framed::<R>(step, &bytes, correlation, response_version)
    }

    /// Like [`Session::call_frame`], but for bytes that already contain length prefixes. They hold one or several
    /// frames, of which one gets a response.
    pub fn call_framed<R>(
        &mut self,
        step: impl Into<String>,
        bytes: &[u8],
        correlation: i32,
        response_version: i16,
    ) -> Result<R::Response>
    where
        R: Request,
        R::Response: Debug + Default,
    {
        let before = std::mem::replace(&mut self.correlation, correlation);
        self.push(MAIN, step.into(), R::KEY, response_version, bytes)?;
        self.correlation = before;
        self.receive_on::<R>(MAIN)
    }

    /// Sends raw `bytes` on a new connection and records the outcome: closed, silent, or an unexpected frame.
    pub fn raw(&mut self, step: impl Into<String>, bytes: &[u8]) -> Result<()> {
        let step = self.unique(step.into())?;
        let mut wire = Connection::open(self.address, TIMEOUT)?;
        // If the server has closed the connection, the next receive reports it.
        let _ = wire.send_raw(bytes);
        let response = match wire.receive_frame(self.wait)? {
            Received::Frame(_) => "undecodable",
            Received::Closed => "closed",
            Received::Silent => "silent",
        };
        self.exchanges.push(Exchange {
            step,
            api: -1,
            version: -1,
            response: response.into(),
        });
        Ok(())
    }

    fn push(&mut self, line: &str, step: String, api: i16, version: i16, bytes: &[u8]) -> Result<()> {
        let step = self.unique(step)?;
        if !self.lines.contains_key(line) {
            let opened = Line {
                wire: Connection::open(self.address, TIMEOUT)?,
                pending: VecDeque::new(),
            };
            self.lines.insert(line.to_owned(), opened);
        }
        let opened = self.lines.get_mut(line).context("just opened")?;
        // If the server has closed the connection, the next receive reports it.
        let _ = opened.wire.send_raw(bytes);
        opened.pending.push_back(Pending {
            step,
            api,
            version,
            correlation: self.correlation,
        });
        Ok(())
    }

    fn unique(&mut self, step: String) -> Result<String> {
        ensure!(
            self.steps.insert(step.clone()),
            "step {step} twice in {}",
            self.scenario
        );
        Ok(step)
    }

    /// Reads the response to the oldest pending request on `line`.
    pub fn receive_on<R>(&mut self, line: &str) -> Result<R::Response>
    where
        R: Request,
        R::Response: Debug + Default,
    {
        let opened = self.lines.get_mut(line).context("no such connection")?;
        let pending = opened.pending.pop_front().context("no request is pending")?;
        let (response, decoded) = match opened.wire.receive_frame(self.wait)? {
            Received::Frame(frame) => match decode::<R>(&frame, &pending) {
                Ok(decoded) => {
                    let body = self.normaliser.apply(response::tree(&decoded)?, &self.projection);
                    (serde_json::json!({ "body": body }), Some(decoded))
                }
                Err(error) => (format!("undecodable: {error}").into(), None),
            },
            Received::Closed => ("closed".into(), None),
            Received::Silent => ("silent".into(), None),
        };
        let Pending { step, api, version, .. } = pending;
        if decoded.is_none() {
            // All other pending requests on this connection have the same result.
            let line = self.lines.remove(line).context("just read")?;
            self.exchanges.push(Exchange {
                step,
                api,
                version,
                response: response.clone(),
            });
            for Pending { step, api, version, .. } in line.pending {
                self.exchanges.push(Exchange {
                    step,
                    api,
                    version,
                    response: response.clone(),
                });
            }
        } else {
            self.exchanges.push(Exchange {
                step,
                api,
                version,
                response,
            });
        }
        Ok(decoded.unwrap_or_default())
    }

    /// Number of pending responses on `line`; 0 if it was closed.
    pub fn pending(&self, line: &str) -> usize {
        self.lines.get(line).map_or(0, |line| line.pending.len())
    }

    /// Closes `line`.
    pub fn hang_up(&mut self, line: &str) {
        self.lines.remove(line);
    }

    /// Sends `request` on a new connection. The response is not recorded.
    pub fn quiet<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        quiet(self.address, version, request)
    }

    /// Creates the scenario's topic `suffix` with `configs` and waits until it is usable. Not recorded.
    pub fn topic_with(&mut self, suffix: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<TopicName> {
        let name = self.name(suffix);
        let response = self.quiet(5, &creation(&name, partitions, configs))?;
        let code = response.topics.first().map(|topic| topic.error_code);
        ensure!(code == Some(0), "creating {name:?} returned {code:?}: {response:?}");
        self.settle(&name, partitions)?;
        Ok(name)
    }

    /// Creates the topic as a recorded step; `None` if that fails.
    pub fn topic_or_refusal(
        &mut self,
        suffix: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> Result<Option<TopicName>> {
        let name = self.name(suffix);
        self.look(Projection::hide(&["configs"]));
        let response = self.call(format!("create {suffix}"), 5, &creation(&name, partitions, configs))?;
        self.look(Projection::default());
        if response.topics.iter().any(|topic| topic.error_code != 0) {
            return Ok(None);
        }
        self.settle(&name, partitions)?;
        Ok(Some(name))
    }

    /// [`Session::topic_with`] without configs.
    pub fn topic(&mut self, suffix: &str, partitions: i32) -> Result<TopicName> {
        self.topic_with(suffix, partitions, &[])
    }

    /// Waits until `topic` has `partitions` partitions, each with a leader that responds. With 0 partitions, waits
    /// until the topic is deleted.
    pub fn settle(&mut self, topic: &TopicName, partitions: i32) -> Result<()> {
        self.until(&format!("{topic:?} has {partitions} partitions"), |session| {
            let found = session.describe(topic)?;
            if partitions == 0 {
                return Ok(found.is_none());
            }
            if found.is_none_or(|(_, count)| count != partitions as usize) {
                return Ok(false);
            }
            let wanted = (0..partitions)
                .map(|index| {
                    ListOffsetsPartition::default()
                        .with_partition_index(index)
                        .with_timestamp(-1)
                })
                .collect();
            let wanted = ListOffsetsTopic::default()
                .with_name(topic.clone())
                .with_partitions(wanted);
            let request = ListOffsetsRequest::default()
                .with_replica_id((-1).into())
                .with_topics(vec![wanted]);
            let response = session.quiet(2, &request)?;
            Ok(response
                .topics
                .iter()
                .flat_map(|topic| &topic.partitions)
                .all(|partition| partition.error_code == 0))
        })
    }

    /// The id of `topic`.
    pub fn topic_id(&mut self, topic: &TopicName) -> Result<Uuid> {
        Ok(self.describe(topic)?.map_or(Uuid::nil(), |(id, _)| id))
    }

    fn describe(&mut self, topic: &TopicName) -> Result<Option<(Uuid, usize)>> {
        let wanted = MetadataRequestTopic::default().with_name(Some(topic.clone()));
        let request = MetadataRequest::default().with_topics(Some(vec![wanted]));
        let response = self.quiet(10, &request.with_allow_auto_topic_creation(false))?;
        Ok(response
            .topics
            .iter()
            .find(|found| found.error_code == 0 && found.name.as_ref() == Some(topic))
            .map(|found| {
                let led = found
                    .partitions
                    .iter()
                    .filter(|partition| partition.leader_id.0 >= 0)
                    .count();
                (found.topic_id, led)
            }))
    }

    /// Calls `done` until it returns true. Its requests are not recorded.
    pub fn until(&mut self, what: &str, mut done: impl FnMut(&mut Session) -> Result<bool>) -> Result<()> {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !done(self)? {
            if Instant::now() > deadline {
                bail!("waited in vain until {what}");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

fn creation(name: &TopicName, partitions: i32, configs: &[(&str, &str)]) -> CreateTopicsRequest {
    let configs = configs
        .iter()
        .map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_string((*name).to_owned()))
                .with_value(Some(StrBytes::from_string((*value).to_owned())))
        })
        .collect();
    let topic = CreatableTopic::default()
        .with_name(name.clone())
        .with_num_partitions(partitions)
        .with_replication_factor(1)
        .with_configs(configs);
    CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(10_000)
}

/// Sends `request` on a new connection and reads the response.
pub fn quiet<R: Request>(address: SocketAddr, version: i16, request: &R) -> Result<R::Response> {
    let mut body = BytesMut::new();
    request.encode(&mut body, version)?;
    let mut wire = Connection::open(address, TIMEOUT)?;
    wire.send_frame(&frame::<R>(version, 1, &body)?)?;
    let pending = Pending {
        step: String::new(),
        api: R::KEY,
        version,
        correlation: 1,
    };
    match wire.receive_frame(WAIT)? {
        Received::Frame(frame) => decode::<R>(&frame, &pending),
        other => bail!("request {} version {version}: {other:?}", R::KEY),
    }
}

/// A request frame without its length: a valid header, then `body`.
pub fn frame<R: Request>(version: i16, correlation: i32, body: &[u8]) -> Result<Vec<u8>> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some(StrBytes::from_static_str("differential")));
    let mut bytes = BytesMut::new();
    header.encode(&mut bytes, R::header_version(version))?;
    bytes.extend_from_slice(body);
    Ok(bytes.to_vec())
}

fn decode<R: Request>(frame: &[u8], pending: &Pending) -> Result<R::Response> {
    let (correlation, rest) = frame
        .split_first_chunk::<4>()
        .context("a response without a correlation id")?;
    ensure!(
        i32::from_be_bytes(*correlation) == pending.correlation,
        "the response to another request"
    );
    let mut rest = Bytes::copy_from_slice(rest);
    if R::Response::header_version(pending.version) >= 1 {
        let tags = rest.split_to(1);
        ensure!(tags[..] == [0], "tags in the response header");
    }
    let response = R::Response::decode(&mut rest, pending.version)?;
    ensure!(rest.is_empty(), "{} bytes left over", rest.len());
    Ok(response)
}
