//! The unusual habits of independent clients, most of which the tests can't run. Each step names its client, and was
//! written from the way that the client's source encodes the request.
//!
//! | client | language | | client | language |
//! |---|---|---|---|---|
//! | brod, wolff (kafka_protocol) | Erlang | | lua-resty-kafka | Lua |
//! | kafka_ex (kayrock) | Elixir | | hs-kafka | Haskell |
//! | ruby-kafka | Ruby | | rskafka, samsa | Rust |
//! | phpkafka | PHP | | platformatic, kafka-ts | JavaScript |
//! | kafka-sharp | C# | | | |
//!
//! Their SASL exchanges are not compared here, because Kafka runs without users. brod and ruby-kafka may send a bare
//! token after SaslHandshake 0, which `tests/it/security/sasl.rs` covers.

mod groups;
mod produce;

use super::requests::*;
use super::{Scenario, scenario};
use crate::batch::Batch;
use crate::normal::Projection;
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::{ApiVersionsRequest, FetchRequest, RequestHeader};
use kafka_protocol::protocol::{Encodable, Request};
use std::fmt::Debug;

pub const SCENARIOS: &[Scenario] = &[
    scenario("habits_batches", produce::batches),
    scenario("habits_producers", produce::producers),
    scenario("habits_reads", reads),
    scenario("habits_groups", groups::members),
];

/// Creates the scenario's topic `suffix`.
fn topic(s: &mut Session, suffix: &str, partitions: i32) -> Result<Topic> {
    let name = s.topic(suffix, partitions)?;
    let id = s.topic_id(&name)?;
    Ok(Topic { name, id })
}

/// Sends `request` with this client id in its header.
fn call_as<R>(s: &mut Session, client: Option<&str>, step: &str, version: i16, request: &R) -> Result<R::Response>
where
    R: Request,
    R::Response: Debug + Default,
{
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_client_id(client.map(text));
    let mut frame = Vec::new();
    header.encode(&mut frame, R::header_version(version))?;
    request.encode(&mut frame, version)?;
    s.call_frame::<R>(step, &frame, 0, version)
}

/// Sets the limit and the log start offset of each partition.
fn with_partitions(mut request: FetchRequest, max_bytes: i32, log_start_offset: i64) -> FetchRequest {
    for partition in &mut request.topics[0].partitions {
        partition.partition_max_bytes = max_bytes;
        partition.log_start_offset = log_start_offset;
    }
    request
}

fn reads(s: &mut Session) -> Result<()> {
    let topic = topic(s, "t", 2)?;
    for partition in [0, 0, 1] {
        let request = produce(&topic, partition, Batch::of(s.time(), &["a", "b"]).encode()?);
        s.quiet(7, &request)?;
    }
    let from = |offset| fetch(&topic, 0, offset);

    // phpkafka sets no limit for a partition, which leaves it at 0. It can decode only one batch in each partition, and
    // relies on that limit to get no more.
    let no_limit = |request| with_partitions(request, 0, -1).with_max_bytes(i32::MAX);
    for (step, partitions) in [
        ("phpkafka: one batch", &[(0, 0)][..]),
        ("phpkafka: from within a batch", &[(0, 3)]),
        ("phpkafka: two partitions", &[(0, 0), (1, 0)]),
        ("phpkafka: the first partition has ended", &[(0, 4), (1, 0)]),
    ] {
        call_as(s, None, step, 11, &no_limit(fetch_all(&topic, partitions)))?;
    }

    // In version 5, kafka-sharp writes its limit before the log start offset, and not after it.
    let swapped = with_partitions(from(0), 0, 1 << 52);
    s.call("kafka-sharp: the limit in the log start offset", 5, &swapped)?;
    s.call(
        "kafka_ex: log start offset 0",
        11,
        &with_partitions(from(1), 1_000_000, 0),
    )?;
    let committed = from(0).with_isolation_level(1);
    s.call("brod, rskafka: only committed records", 4, &committed)?;
    // With a minimum of 0 bytes, the broker must not wait.
    let at_end = from(4).with_max_wait_ms(60_000);
    s.call("brod, lua-resty-kafka: a wait without a minimum", 11, &at_end)?;

    for (what, time) in [("latest", -1), ("earliest", -2), ("a time", s.time() + 1)] {
        let request = list_offsets(&topic.name, &[(0, time)]).with_isolation_level(1);
        s.call(format!("brod, rskafka: {what} of the committed records"), 2, &request)?;
    }

    // lua-resty-kafka does not negotiate these two versions, and gives each Metadata request the correlation id 0.
    s.look(Projection::hide(&["api_keys"]));
    s.call("lua-resty-kafka: versions", 2, &ApiVersionsRequest::default())?;
    s.look(Projection::own());
    let one = metadata(std::slice::from_ref(&topic.name)).with_allow_auto_topic_creation(true);
    call_as(s, Some("worker0"), "lua-resty-kafka: a topic", 1, &one)?;
    // To ask for all topics, kafka_protocol sends an empty array in version 0, and null in later versions.
    let all = metadata(&[]).with_allow_auto_topic_creation(true);
    s.call("brod: all topics in version 0", 0, &all)?;
    s.call("brod: all topics in version 2", 2, &all.with_topics(None))?;
    Ok(())
}
