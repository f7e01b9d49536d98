//! Looks into a member's replicas, to learn what it has committed.

use crate::history::History;
use crate::invariants::survival::{Records, Witness};
use crate::node::Node;
use crate::workload::disasters::{GROUP, decode};
use cluster::catalog::{CatalogState, RangeRow, Scope};
use partition_log::{Offset, PartitionLog};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::PartitionId;

/// What `node` has applied so far.
pub fn witness(node: &Node, history: &History) -> Witness {
    let catalog = node.broker.catalog().view();
    // The node's own catalog may be too old to know a topic.
    let name = |id| history.report(|i| Ok(i.ids.topic_name(id).cloned())).flatten();
    let mut records = BTreeSet::new();
    for log in node.logs.all() {
        let Some(topic) = name(log.id().topic) else { continue };
        // A replica stores the records of a snapshot before it installs that snapshot, which may never happen.
        let term = last_term(node, &catalog, log.id());
        let committed = read(&log).into_values().filter(|record| record.epoch as u64 <= term);
        records.extend(committed.map(|record| (topic.clone(), record.serial)));
    }
    let namespaces = catalog.namespaces();
    let scopes = namespaces.map(|namespace| (Scope::Namespace(namespace.id), format!("@{}:{GROUP}", namespace.name)));
    let mut commits = BTreeMap::new();
    for (scope, group) in scopes.chain([(Scope::Store, GROUP.to_owned())]) {
        let store = &node.broker.committed_offsets;
        let offsets = store.local_reader(scope.key(), &format!("kafka:{GROUP}"), |reader| {
            reader.committed_offsets.clone()
        });
        for (partition, committed) in offsets.unwrap_or_default() {
            commits.extend(name(partition.topic).map(|topic| ((topic, group.clone()), committed.offset)));
        }
    }
    Witness {
        node: node.id,
        catalog,
        records,
        commits,
    }
}

/// The newest term in the Raft logs of `node` that may have written to `partition`. Its catalog may have missed splits.
fn last_term(node: &Node, catalog: &CatalogState, partition: PartitionId) -> u64 {
    let Some(own) = catalog.range_of(partition).and_then(|range| catalog.range(range)) else {
        return u64::MAX;
    };
    let is_related =
        |row: &RangeRow| row.id == own.id || own.ancestors.contains(&row.id) || row.ancestors.contains(&own.id);
    let ranges = node.host.ranges_in_log().into_iter();
    let related = ranges.filter(|range| catalog.range(*range).is_none_or(|row| is_related(row)));
    let terms = related.filter_map(|range| node.host.last(range)).map(|(term, _)| term);
    terms.max().unwrap_or(0)
}

/// The records of a replica, up to the first that cannot be read.
pub fn read(log: &PartitionLog) -> Records {
    let mut records = Records::new();
    let mut position = log.log_start();
    while let Ok(slice) = log.read(position, 1 << 20)
        && let Ok(batches) = slice.load()
        && let Some(end) = decode(batches, &mut records)
    {
        position = Offset(end);
    }
    records
}
