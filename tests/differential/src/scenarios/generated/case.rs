//! The connection, the topics and the groups of one generated request.

use super::outcome::{self, SETTING};
use crate::batch::Batch;
use crate::response;
use crate::scenarios::requests::{Topic, produce, text};
use crate::session::{Session, WAIT};
use anyhow::{Context, Result, ensure};
use bytes::{BufMut, Bytes};
use harness::connection::{Connection, Received};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, Request, StrBytes};
use std::fmt::Debug;

pub const TOPIC_RESOURCE: i8 = 2;
/// A part of the names of the topics that no case changes.
const SHARED: &str = "shared";

/// What the cases of a scenario share.
pub struct Fixture {
    topics: [Topic; 2],
    cases: usize,
}

impl Fixture {
    pub fn new(s: &mut Session) -> Result<Self> {
        let topics = create_topics(s, SHARED)?;
        Ok(Self { topics, cases: 0 })
    }

    /// Begins the next case, whose request has this version.
    pub fn case<'s>(&mut self, s: &'s mut Session, version: i16) -> Result<Case<'s>> {
        self.cases += 1;
        let suffix = format!("c{}_", self.cases);
        Ok(Case {
            version,
            topics: self.topics.clone(),
            groups: ["a", "b"].map(|name| s.group(&format!("{suffix}{name}"))),
            marker: self.topics[0].name.clone(),
            number: self.cases,
            suffix,
            wire: s.connect()?,
            session: s,
        })
    }
}

/// Creates two topics with one partition each, which has three batches of three records.
fn create_topics(s: &mut Session, suffix: &str) -> Result<[Topic; 2]> {
    let mut create = |name| -> Result<Topic> {
        let name = s.topic(&format!("{suffix}{name}"), 1)?;
        let id = s.topic_id(&name)?;
        let topic = Topic { name, id };
        for _ in 0..3 {
            s.quiet(9, &produce(&topic, 0, Batch::of(s.time(), &["a", "b", "c"]).encode()?))?;
        }
        Ok(topic)
    };
    Ok([create("a")?, create("b")?])
}

pub struct Case<'s> {
    pub session: &'s mut Session,
    /// The version of the generated request.
    pub version: i16,
    /// Two topics with nine records each. Other cases read them too, unless [`Case::use_own_topics`] was called.
    pub topics: [Topic; 2],
    /// Two names that no other case uses.
    pub groups: [StrBytes; 2],
    /// A part of all names that belong to this case.
    pub suffix: String,
    /// The topic with which [`Case::wait_for_metadata`] works.
    marker: TopicName,
    number: usize,
    wire: Connection,
}

impl Case<'_> {
    pub fn use_own_topics(&mut self) -> Result<()> {
        self.topics = create_topics(self.session, &self.suffix)?;
        Ok(())
    }

    /// A string of white space that no other case uses.
    pub fn blank(&self) -> String {
        format!("\n{:b}\n", self.number).replace('0', " ").replace('1', "\t")
    }

    pub fn topic_names(&self) -> [TopicName; 2] {
        self.topics.clone().map(|topic| topic.name)
    }

    pub fn group_ids(&self) -> Vec<GroupId> {
        self.groups.clone().map(GroupId).into()
    }

    /// Encodes the template's request.
    pub fn encode(&self, request: &impl Encodable) -> Result<Vec<u8>> {
        let mut body = bytes::BytesMut::new();
        request.encode(&mut body, self.version)?;
        Ok(body.into())
    }

    /// Sends a valid request on the case's connection.
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let key = ApiKey::try_from(R::KEY).ok().context("an unknown request")?;
        let correlation = self.wire.send(key, version, request)?;
        let response = self.wire.receive(key, version, correlation, WAIT)?;
        response.with_context(|| format!("{key:?} has closed the connection"))
    }

    /// Sends a valid request on a new connection, and describes its response.
    pub fn read<R: Request<Response: Debug>>(&mut self, version: i16, request: &R) -> Result<String> {
        let response = self.session.quiet(version, request)?;
        self.describe(&response)
    }

    /// Sends the generated request. Describes its response, and says so if the connection does not survive it.
    pub fn send(&mut self, key: ApiKey, body: &[u8]) -> Result<String> {
        let mut frame = Vec::new();
        frame.put_i16(key as i16);
        frame.put_i16(self.version);
        // The correlation id, an empty client id, and in flexible versions no tagged fields.
        frame.put_bytes(0, 6 + usize::from(key.request_header_version(self.version) == 2));
        frame.put_slice(body);
        self.wire.send_frame(&frame)?;
        let is_unacknowledged = matches!(
            kafka::decode_frame(frame.into()).map(|frame| frame.request),
            Ok(RequestKind::Produce(ProduceRequest { acks: 0, .. }))
        );
        let response = if is_unacknowledged {
            "no response".into()
        } else {
            match self.wire.receive_frame(WAIT)? {
                Received::Frame(frame) => self.describe_frame(key, frame.into())?,
                Received::Closed => return Ok("closed".into()),
                Received::Silent => return Ok("silent".into()),
            }
        };
        Ok(match self.call(0, &ApiVersionsRequest::default()) {
            Ok(_) => response,
            Err(_) => format!("{response} and closed"),
        })
    }

    fn describe_frame(&self, key: ApiKey, mut frame: Bytes) -> Result<String> {
        ResponseHeader::decode(&mut frame, key.response_header_version(self.version))?;
        match ResponseKind::decode(key, &mut frame, self.version) {
            Ok(response) if frame.is_empty() => self.describe(&response),
            _ => Ok("undecodable".into()),
        }
    }

    fn describe(&self, response: &impl Debug) -> Result<String> {
        let own = [SHARED, &self.suffix].map(|suffix| self.session.group(suffix));
        Ok(outcome::describe(
            &response::tree(response)?,
            &[&own[0], &own[1], &self.blank()],
        ))
    }

    /// Waits until the server shows all earlier changes of its metadata. Kafka's controller responds before the broker
    /// has applied a change, so this makes one more change and waits for that.
    pub fn wait_for_metadata(&mut self) -> Result<()> {
        const KEY: &str = "max.message.bytes";
        let marker = std::slice::from_ref(&self.marker);
        let value = (1_000_000 + self.number).to_string();
        let altered = self.session.quiet(1, &alter_setting(marker, KEY, &value))?;
        ensure!(altered.responses[0].error_code == 0, "{altered:?}");
        let describe = describe_setting(marker, KEY);
        self.session.until("the metadata is applied", |s| {
            let described = s.quiet(4, &describe)?;
            Ok(described.results[0].configs[0].value.as_deref() == Some(&value))
        })
    }

    /// Reads [`SETTING`] of both topics.
    pub fn read_setting(&mut self) -> Result<String> {
        self.wait_for_metadata()?;
        self.read(4, &describe_setting(&self.topic_names(), SETTING))
    }
}

pub fn alter_setting(topics: &[TopicName], key: &str, value: &str) -> IncrementalAlterConfigsRequest {
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_value(Some(text(value)));
    let resources = topics.iter().map(|topic| {
        AlterConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(topic.0.clone())
            .with_configs(vec![config.clone()])
    });
    IncrementalAlterConfigsRequest::default().with_resources(resources.collect())
}

pub fn describe_setting(topics: &[TopicName], key: &str) -> DescribeConfigsRequest {
    let resources = topics.iter().map(|topic| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(topic.0.clone())
            .with_configuration_keys(Some(vec![text(key)]))
    });
    DescribeConfigsRequest::default().with_resources(resources.collect())
}
