//! The metrics of the cluster, as this member sees it.

use broker::Broker;
use cluster::catalog::{CatalogState, MemberPhase};
use cluster::membership::ranges_at_risk;
use cluster::raft::RangeHost;
use cluster::routes::Table;
use metrics::ClusterMetrics;
use std::sync::atomic::Ordering::Relaxed;
use storage::ids::{RangeId, SYSTEM_RANGE};

/// Updates all metrics of the cluster.
pub fn update(metrics: &ClusterMetrics, broker: &Broker, host: &RangeHost) {
    let routes = broker.routes().table();
    let led = count(metrics, &broker.catalog().view(), &routes);
    let lag = |range: RangeId| {
        let members = host.progress(range)?.members;
        let followers = members.iter().filter(|(node, _)| **node != routes.node());
        followers.map(|(_, follower)| follower.lag_bytes).max()
    };
    let most = led.into_iter().filter_map(lag).max().unwrap_or(0);
    metrics.replication_lag_bytes.set(most as i64);
    let elections_won = broker.routes().elections_won();
    metrics.elections_won.inner().store(elections_won, Relaxed);
    let expired_leases = host.liveness().expired_leases();
    metrics.leases_expired.inner().store(expired_leases, Relaxed);
    let ended_tenures = broker.forward().leases().ended_tenures();
    metrics.tenures_ended.inner().store(ended_tenures, Relaxed);
    for (family, label, counts) in [
        (&metrics.elections, "reason", host.elections()),
        (&metrics.forwarded_requests, "kind", broker.forward().forwarded()),
    ] {
        for (value, count) in counts {
            family.get_or_create(&[(label, value)]).inner().store(count, Relaxed);
        }
    }
}

/// Updates the metrics that are derived from the catalog and the routing table. Returns the ranges that this member
/// leads.
fn count(metrics: &ClusterMetrics, catalog: &CatalogState, routes: &Table) -> Vec<RangeId> {
    let members = routes.members();
    let diverged = members.diverged.iter().filter(|(node, _)| *node == routes.node());
    metrics.diverged_ranges.set(diverged.count() as i64);
    let is_led = |range: RangeId| routes.range(range).is_some_and(|leader| leader.node == routes.node());
    let mut leaderless = 0;
    let mut partitions_led = 0;
    let mut under_replicated = 0;
    for row in catalog.ranges() {
        let partitions = i64::from(row.partitions);
        // A range whose leader is unreachable counts as leaderless, because that is how clients see it.
        let leader = routes.range(row.id).map(|leader| leader.node);
        if leader.is_none_or(|node| members.unreachable.contains(&node)) {
            leaderless += partitions;
        } else if is_led(row.id) {
            partitions_led += partitions;
            if members.is_under_replicated(row.id, &row.voters) {
                under_replicated += partitions;
            }
        }
    }
    let ranges = catalog.ranges().map(|row| row.id).chain([SYSTEM_RANGE]);
    let led: Vec<RangeId> = ranges.filter(|range| is_led(*range)).collect();
    metrics.unreachable_members.set(members.unreachable.len() as i64);
    let in_phase = |phase| catalog.members().filter(|member| member.phase == phase).count() as i64;
    metrics.joining_members.set(in_phase(MemberPhase::Declared));
    metrics.leaving_members.set(in_phase(MemberPhase::Leaving));
    metrics.broken_links.set(members.broken_links.len() as i64);
    metrics.no_majority.set(members.no_majority.is_some().into());
    metrics
        .ranges_at_risk
        .set(ranges_at_risk(catalog, members).len() as i64);
    metrics.ranges_led.set(led.len() as i64);
    metrics.partitions_led.set(partitions_led);
    metrics.leaderless_partitions.set(leaderless);
    metrics.under_replicated_partitions.set(under_replicated);
    led
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::catalog::{Acknowledge, CatalogCommand, TopicSpec};
    use cluster::routes::{MemberStatus, Routes};
    use std::collections::{BTreeMap, BTreeSet};
    use storage::ids::NodeId;
    use uuid::Uuid;

    const ME: NodeId = NodeId(1);

    /// A store with six partitions in two ranges.
    fn store() -> CatalogState {
        let mut state = CatalogState::default();
        let namespace = CatalogCommand::DefineNamespace {
            name: "shop".into(),
            if_not_exists: false,
            replication: None,
            acknowledge: Acknowledge::Majority,
        };
        let database = CatalogCommand::DefineDatabase {
            namespace: "shop".into(),
            name: "orders".into(),
            if_not_exists: false,
        };
        let topic = CatalogCommand::DefineTopic {
            namespace: "shop".into(),
            database: "orders".into(),
            name: "payments".into(),
            if_not_exists: false,
            spec: TopicSpec {
                partitions: 6,
                ..TopicSpec::default()
            },
            uuid: Uuid::new_v4(),
            now_ms: 1,
        };
        for command in [CatalogCommand::JoinNode { node: ME }, namespace, database, topic] {
            state.apply(command).unwrap();
        }
        state
    }

    #[test]
    fn partitions_count_by_the_state_of_their_range() {
        let state = store();
        let routes = Routes::new(ME);
        let metrics = ClusterMetrics::default();
        let ranges: Vec<RangeId> = state.ranges().map(|row| row.id).collect();
        let counts = || {
            let led = count(&metrics, &state, &routes.table()).len();
            assert_eq!(metrics.partitions_led.get(), 3 * led as i64);
            let under_replicated = metrics.under_replicated_partitions.get();
            (led, metrics.leaderless_partitions.get(), under_replicated)
        };
        assert_eq!(counts(), (0, 6, 0));
        routes.hear(ranges[0], 1, Some(ME));
        assert_eq!(counts(), (1, 3, 0));
        routes.hear(ranges[1], 1, Some(ME));
        assert_eq!(counts(), (2, 0, 0));
        routes.set_members(MemberStatus {
            in_sync: Some(BTreeMap::from([(ranges[0], BTreeSet::from([ME]))])),
            ..MemberStatus::default()
        });
        assert_eq!(counts(), (2, 0, 3));
        routes.hear(ranges[1], 2, Some(NodeId(2)));
        assert_eq!(counts(), (1, 0, 0), "its leader counts them");
        routes.set_members(MemberStatus {
            unreachable: BTreeSet::from([NodeId(2)]),
            ..MemberStatus::default()
        });
        assert_eq!(counts(), (1, 3, 0), "clients are shown no leader");
    }
}
