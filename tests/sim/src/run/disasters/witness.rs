//! Looks into a member's replicas, to learn what it has committed.

use crate::history::History;
use crate::invariants::survival::{Records, Witness};
use crate::node::Node;
use crate::workload::disasters::{GROUP, decode};
use cluster::catalog::Scope;
use partition_log::{Offset, PartitionLog};
use std::collections::{BTreeMap, BTreeSet};

/// What `node` has applied so far.
pub fn witness(node: &Node, history: &History) -> Witness {
    let catalog = node.broker.catalog().view();
    // The node's own catalog may be too old to know a topic.
    let name = |id| history.report(|i| Ok(i.ids.topic_name(id).cloned())).flatten();
    let mut records = BTreeSet::new();
    for log in node.logs.all() {
        let Some(topic) = name(log.id().topic) else { continue };
        records.extend(read(&log).values().map(|record| (topic.clone(), record.serial)));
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
