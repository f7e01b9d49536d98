//! Checks what the backup has restored, once the store has settled.

use crate::history::Violation;
use crate::invariants::restores::{self, DROPS};
use crate::node::Node;
use crate::replicas;
use crate::workload::{Clients, DROPPED};
use crate::world::World;
use cluster::catalog::Topic;
use storage::ids::PartitionId;

/// Checks a member's replicas of the restored topics.
pub fn check_replicas(node: &Node, clients: &Clients) {
    let history = &clients.endpoints.history;
    let held = |topic: &Topic, index| {
        let id = PartitionId { topic: topic.id, index };
        replicas::holds(node, id).then(|| node.logs.get(id))
    };
    if let Some(restored) = &*clients.shared.restored.lock() {
        for index in 0..clients.plan.partitions {
            if let Some(replica) = held(&restored.topic, index) {
                let original = held(&clients.topic, index).flatten();
                history.report(|i| restored.partition(i, index, replica.as_deref(), original.as_deref()));
            }
        }
        if let Some(replica) = held(&restored.table, 0) {
            history.report(|_| restored.table(replica.as_deref(), node.id.0));
        }
    }
    if let Some((end, lacks)) = &*clients.shared.undone_drop.lock()
        && let Some(replica) = held(&node.topic(DROPPED).expect("a restored topic"), 0)
        && let Err(violation) = restores::sequence(DROPPED, replica.as_deref(), *end, lacks)
    {
        history.violate(Violation {
            invariant: DROPS,
            ..violation
        });
    }
}

/// Restores a new store from each snapshot of the bucket, and checks it. The members do not run any more.
pub fn drill(world: &mut World, clients: &Clients) -> Result<(), Violation> {
    let drills = std::mem::take(&mut *clients.shared.drills.lock());
    for drill in drills {
        let store = world.restore_store(drill)?;
        world
            .history
            .note(format_args!("the drill of {}: {:?}", store.drill.taken, store.restore));
        world.history.report(|i| store.check(i, &clients.topic, &clients.table));
    }
    Ok(())
}
