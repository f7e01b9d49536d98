//! Members, then topics.

use super::Arc;
use super::backups::{DROPPED, RETAIN_MS};
use super::pipeline::{INPUT, OUTPUT};
use crate::endpoints::{Endpoints, Gone, Life};
use crate::invariants::ledger::Register;
use crate::node::{address_of, id_of};
use crate::plan::backups::Deletion;
use crate::plan::{FIRST_MEMBERS, Plan};
use cluster::catalog::ScopeName;
use cluster::catalog::{
    Acknowledge, CatalogCommand, CatalogFailure, CatalogReply, Cleanup, CleanupPolicy, GroupSetting, MemberCommand,
    MemberPhase, MemberSpec, RangeRow, Roles, Topic, TopicSpec,
};
use cluster::raft::ProposeError;
use consumer_groups::GroupType;
use uuid::Uuid;

/// The topic that has a single replica, in a namespace of its own.
pub const BACKLOG: &str = "backlog";

/// Declares the members and the topics, and waits until all members know them.
pub async fn declare(endpoints: Endpoints, plan: Arc<Plan>) -> [Arc<Topic>; 3] {
    declare_members(&endpoints, &plan, if plan.grows { 1 } else { plan.nodes }).await;
    let topics = declare_topics(&endpoints, &plan).await;
    declare_members(&endpoints, &plan, plan.nodes).await;
    let id = topics[2].id;
    let replicas = FIRST_MEMBERS;
    let is_ready = move |life: Life| async move {
        let view = life.node().broker.catalog().view();
        let routes = life.node().broker.routes().table();
        let is_whole = |row: &Arc<RangeRow>| {
            routes.range(row.id).is_some()
                && row.voters.len() == replicas
                && !routes.members().is_under_replicated(row.id, &row.voters)
        };
        view.topic_by_id(id).is_some() && view.ranges().all(is_whole)
    };
    for node in 0..plan.nodes {
        while endpoints.ask(node, is_ready).await != Ok(true) {
            endpoints.pause(100).await;
        }
    }
    endpoints.history.note(format_args!("formed"));
    topics
}

/// Declares the first `count` members, and waits until they have joined.
pub async fn declare_members(endpoints: &Endpoints, plan: &Plan, count: usize) {
    for node in 0..count {
        let spec = MemberSpec {
            name: format!("member{node}"),
            at: address_of(node),
            node: Some(id_of(node)),
            roles: (plan.grows && node >= FIRST_MEMBERS).then_some(Roles::NONE),
            rack: plan.has_racks.then(|| (node % 3).to_string()),
            ..MemberSpec::default()
        };
        let define = MemberCommand::Define {
            spec,
            if_not_exists: true,
        };
        propose(endpoints, 0, CatalogCommand::Member(define)).await;
    }
    let all_joined = move |life: Life| async move {
        let view = life.node().broker.catalog().view();
        let joined = view.members().filter(|member| member.phase == MemberPhase::Joined);
        joined.count() == count
    };
    while endpoints.ask(0, all_joined).await != Ok(true) {
        endpoints.pause(100).await;
    }
}

pub async fn declare_backlog(endpoints: &Endpoints) {
    declare_database(endpoints, "single", Some(1)).await;
    declare_topic_in(endpoints, "single", BACKLOG, one_partition()).await;
}

/// Declares a topic whose producers are told the append times of their records.
pub async fn declare_expiring(endpoints: &Endpoints, name: &str, retain_ms: u64) {
    let spec = TopicSpec {
        retain_ms: Some(retain_ms),
        log_append_time: true,
        ..one_partition()
    };
    declare_topic(endpoints, name, spec).await;
}

fn one_partition() -> TopicSpec {
    TopicSpec {
        partitions: 1,
        ..TopicSpec::default()
    }
}

async fn declare_database(endpoints: &Endpoints, name: &str, replication: Option<u8>) {
    let namespace = CatalogCommand::DefineNamespace {
        name: name.into(),
        if_not_exists: true,
        replication,
        acknowledge: Acknowledge::Majority,
    };
    propose(endpoints, 0, namespace).await;
    let database = CatalogCommand::DefineDatabase {
        namespace: name.into(),
        name: "orders".into(),
        if_not_exists: true,
    };
    propose(endpoints, 0, database).await;
}

async fn declare_for_deletion(endpoints: &Endpoints, deletion: Deletion) {
    match deletion {
        Deletion::Pipeline => {
            declare_topic(endpoints, INPUT, one_partition()).await;
            declare_topic(endpoints, OUTPUT, one_partition()).await;
        }
        Deletion::Drop => {
            let spec = TopicSpec {
                retain_ms: Some(RETAIN_MS as u64),
                ..one_partition()
            };
            declare_topic(endpoints, DROPPED, spec).await;
            endpoints.history.record(|i| {
                i.ledger.attempt(Register::Retention(DROPPED), RETAIN_MS, 0);
                i.ledger.acknowledge(Register::Retention(DROPPED), 0);
            });
        }
    }
}

async fn declare_topics(endpoints: &Endpoints, plan: &Plan) -> [Arc<Topic>; 3] {
    declare_database(endpoints, "shop", None).await;
    if let Some(deletion) = plan.backup.deletion {
        declare_for_deletion(endpoints, deletion).await;
    }
    let settings = CatalogCommand::AlterGroup {
        scope: ScopeName::Store,
        group: GroupType::Consumer.name().into(),
        changes: vec![(
            GroupSetting::SessionTimeout,
            Some(super::members::SESSION_TIMEOUT.into()),
        )],
    };
    propose(endpoints, 0, settings).await;
    let plain = TopicSpec {
        partitions: plan.partitions,
        // Longer than a simulation lasts.
        retain_ms: Some(60 * 60 * 1000),
        ..TopicSpec::default()
    };
    let compacted = TopicSpec {
        partitions: 1,
        by: Some(crate::invariants::compaction::KEY_FIELD.to_owned()),
        cleanup: Cleanup {
            policy: CleanupPolicy::Compact,
            min_dirty_ratio: Some(0.1),
            tombstone_ms: Some(plan.tombstone_ms),
            segment_ms: Some(200),
            ..Cleanup::default()
        },
        ..TopicSpec::default()
    };
    declare_topic(endpoints, super::queues::DEAD_LETTERS, one_partition()).await;
    [
        declare_topic(endpoints, "placed", plain).await,
        declare_topic(endpoints, "table", compacted).await,
        declare_topic(
            endpoints,
            "administered",
            TopicSpec {
                partitions: 2,
                ..TopicSpec::default()
            },
        )
        .await,
    ]
}

pub(super) async fn declare_topic(endpoints: &Endpoints, name: &str, spec: TopicSpec) -> Arc<Topic> {
    declare_topic_in(endpoints, "shop", name, spec).await
}

async fn declare_topic_in(endpoints: &Endpoints, namespace: &str, name: &str, spec: TopicSpec) -> Arc<Topic> {
    let topic = CatalogCommand::DefineTopic {
        namespace: namespace.into(),
        database: "orders".into(),
        name: name.into(),
        if_not_exists: true,
        spec,
        uuid: Uuid::new_v4(),
        now_ms: 1,
    };
    loop {
        if let CatalogReply::Topic(topic) = propose(endpoints, 0, topic.clone()).await {
            return topic;
        }
    }
}

/// Proposes a command until it is applied.
pub(super) async fn propose(endpoints: &Endpoints, at: usize, command: CatalogCommand) -> CatalogReply {
    let mut at = at;
    loop {
        let declare = command.clone();
        let declared = endpoints
            .ask(at, move |life| async move {
                let catalog = life.node().broker.catalog().clone();
                catalog.propose(declare).await
            })
            .await;
        match declared {
            Ok(Ok(reply)) => return reply,
            Ok(Err(CatalogFailure::Range(ProposeError::Unknown(_) | ProposeError::NotLeader { .. }))) => {}
            Err(Gone::Closed | Gone::Unknown) => {}
            Ok(Err(error)) => endpoints.history.note(format_args!("declaration refused: {error}")),
        }
        endpoints.pause(200).await;
        at = endpoints.some();
    }
}
