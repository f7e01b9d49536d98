//! Authorization on the Kafka port: every supported request kind, sent by every kind of user.

mod acls;
pub(crate) mod calls;
mod changes;
pub(crate) mod matrix;
mod sight;
mod with_kafka;

use bytes::Bytes;
use calls::*;
use cluster::catalog::{Operation, ResourceKind};
use harness::process::Process;
use harness::wire::Wire;
use kafka::TABLE;
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig as WholeConfig};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource as OneByOne, AlterableConfig};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use record::{BatchBuilder, NewRecord};
use std::collections::BTreeSet;
use uuid::Uuid;

const TOPIC: &str = "shop.orders.orders";
/// The connection was closed without a response.
const CLOSED: i16 = i16::MIN;
const PASSWORD: &str = "correct horse";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Caller {
    /// Not authenticated.
    Anonymous,
    /// Viewer of the topic's namespace.
    Viewer,
    Editor,
    Owner,
    /// Editor of another namespace.
    Tenant,
    /// Granted read on the topic, and on all groups.
    Reader,
    /// Granted write on the topic.
    Writer,
    /// A user that could read and write the topic when it authenticated on this connection. Both permissions were then
    /// revoked.
    Revoked,
}

use Caller::{Anonymous, Editor, Owner, Reader, Revoked, Tenant, Viewer, Writer};

const CALLERS: [Caller; 8] = [Anonymous, Viewer, Editor, Owner, Tenant, Reader, Writer, Revoked];

impl Caller {
    fn name(self) -> &'static str {
        match self {
            Anonymous => "nobody",
            Viewer => "viewer",
            Editor => "editor",
            Owner => "owner",
            Tenant => "tenant",
            Reader => "reader",
            Writer => "writer",
            Revoked => "revoked",
        }
    }
}

/// A node with users and a topic.
struct Node {
    process: Process,
    topic: Uuid,
    /// The connection of `Revoked`, which authenticated while it had its permissions.
    revoked: Option<Wire>,
}

impl Node {
    fn start() -> Self {
        let process = Process::start(&[]);
        process.script(
            "DEFINE NAMESPACE bank; USE NAMESPACE bank; DEFINE DATABASE accounts; USE DATABASE accounts;
             DEFINE TOPIC accounts;
             DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders;
             DEFINE TOPIC orders; DEFINE TOPIC kept;",
        );
        for caller in CALLERS {
            let name = caller.name();
            process.script(&format!(
                "USE NAMESPACE shop DATABASE orders; DEFINE TOPIC gone_{name};"
            ));
        }
        let mut open = Wire::connect(process.kafka);
        let all: MetadataResponse = open.call(ApiKey::Metadata, 12, &MetadataRequest::default().with_topics(None));
        let topic = all
            .topics
            .iter()
            .find(|t| t.name.as_ref().is_some_and(|n| n.as_str() == TOPIC))
            .expect("declared")
            .topic_id;
        // The first user closes the store to anonymous clients; the owner does the rest.
        process.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
        let mut node = Self {
            process,
            topic,
            revoked: None,
        };
        for user in [
            "viewer ON NAMESPACE shop ROLE viewer",
            "editor ON shop.orders ROLE editor",
            "tenant ON NAMESPACE bank ROLE editor",
            "reader ROLE none",
            "writer ROLE none",
            "revoked ROLE none",
        ] {
            node.own(&format!("DEFINE USER {user} PASSWORD '{PASSWORD}'"));
        }
        node.own(
            "USE NAMESPACE shop DATABASE orders;
             GRANT read ON orders TO reader; GRANT write ON orders TO writer;
             GRANT read, write ON orders TO revoked; GRANT read ON kept TO revoked;",
        );
        node.grant_groups();
        let mut revoked = node.wire(Revoked);
        assert_eq!(list_offsets(&mut revoked, TOPIC), 0, "not yet revoked");
        node.own("USE NAMESPACE shop DATABASE orders; REVOKE read, write ON orders FROM revoked");
        node.revoked = Some(revoked);
        node
    }

    fn grant_groups(&self) {
        self.own("GRANT read ON GROUP PREFIX '' TO reader; GRANT read ON GROUP PREFIX '' TO revoked");
    }

    fn own(&self, script: &str) -> String {
        self.process.script_as("owner", PASSWORD, script)
    }

    fn wire(&mut self, caller: Caller) -> Wire {
        match caller {
            Anonymous => Wire::connect(self.process.kafka),
            Revoked if self.revoked.is_some() => self.revoked.take().expect("there"),
            _ => Wire::authenticated(self.process.kafka, caller.name(), PASSWORD),
        }
    }
}
