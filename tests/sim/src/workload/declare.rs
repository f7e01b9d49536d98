//! Members, then topics.

use super::Arc;
use crate::endpoints::{Endpoints, Gone, Life};
use crate::node::{address_of, id_of};
use crate::plan::Plan;
use cluster::catalog::{
    Acknowledge, CatalogCommand, CatalogFailure, CatalogReply, Cleanup, CleanupPolicy, GroupSetting, MemberCommand,
    MemberPhase, ReplicaSpec, Topic, TopicSpec,
};
use cluster::raft::ProposeError;
use consumer_groups::GroupType;
use uuid::Uuid;

/// Declares the members, waits until all have joined, declares a plain and a compacted topic, and waits until all know
/// them.
pub async fn declare(endpoints: Endpoints, plan: Arc<Plan>) -> [Arc<Topic>; 2] {
    for node in 0..plan.nodes {
        let spec = ReplicaSpec {
            name: format!("member{node}"),
            at: address_of(node),
            clients_at: None,
            http_at: None,
            kafka_at: None,
            hidden: false,
            node: Some(id_of(node)),
            roles: None,
        };
        let define = MemberCommand::Define {
            spec,
            if_not_exists: true,
        };
        propose(&endpoints, 0, CatalogCommand::Member(define)).await;
    }
    let nodes = plan.nodes;
    let all_joined = move |life: Life| async move {
        let view = life.node().broker.catalog().view();
        let joined = view.members().filter(|member| member.phase == MemberPhase::Joined);
        joined.count() == nodes && view.replicates_groups()
    };
    while endpoints.ask(0, all_joined).await != Ok(true) {
        endpoints.pause(100).await;
    }
    let namespace = CatalogCommand::DefineNamespace {
        name: "shop".into(),
        if_not_exists: true,
        replication: None,
        acknowledge: Acknowledge::Majority,
    };
    propose(&endpoints, endpoints.some(), namespace).await;
    let database = CatalogCommand::DefineDatabase {
        namespace: "shop".into(),
        name: "orders".into(),
        if_not_exists: true,
    };
    propose(&endpoints, endpoints.some(), database).await;
    let settings = CatalogCommand::AlterGroup {
        scope: None,
        group: GroupType::Consumer.name().into(),
        changes: vec![(GroupSetting::SessionTimeout, Some(super::members::SESSION_TIMEOUT))],
    };
    propose(&endpoints, endpoints.some(), settings).await;
    let plain = TopicSpec {
        partitions: plan.partitions,
        // Longer than a simulation lasts.
        retain_ms: Some(60 * 60 * 1000),
        ..TopicSpec::default()
    };
    let compacted = TopicSpec {
        partitions: 1,
        cleanup: Cleanup {
            policy: CleanupPolicy::Compact,
            min_dirty_ratio: Some(0.1),
            tombstone_ms: Some(0),
            segment_ms: Some(200),
            ..Cleanup::default()
        },
        ..TopicSpec::default()
    };
    let topics = [
        declare_topic(&endpoints, &plan, "placed", plain).await,
        declare_topic(&endpoints, &plan, "table", compacted).await,
    ];
    endpoints.history.note(format_args!("formed"));
    topics
}

async fn declare_topic(endpoints: &Endpoints, plan: &Plan, name: &str, spec: TopicSpec) -> Arc<Topic> {
    let topic = CatalogCommand::DefineTopic {
        namespace: "shop".into(),
        database: "orders".into(),
        name: name.into(),
        if_not_exists: true,
        spec,
        uuid: Uuid::new_v4(),
        now_ms: 1,
    };
    let topic = loop {
        if let CatalogReply::Topic(topic) = propose(endpoints, endpoints.some(), topic.clone()).await {
            break topic;
        }
    };
    for node in 0..plan.nodes {
        loop {
            let id = topic.id;
            let known = endpoints.ask(node, move |life| async move {
                let broker = &life.node().broker;
                let view = broker.catalog().view();
                let led = view.ranges().all(|row| broker.routes().table().range(row.id).is_some());
                view.topic_by_id(id).is_some() && led
            });
            if known.await == Ok(true) {
                break;
            }
            endpoints.pause(100).await;
        }
    }
    topic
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
        at = if at == 0 { 0 } else { endpoints.some() };
    }
}
