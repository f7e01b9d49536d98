//! The procedures for which all members stop: after a lost majority, and from snapshots.

use super::{Refusal, numbers_after, request, word_after};
use crate::invariants::survival::Witness;
use crate::run::disasters::operator::{Done, Operator, fail, name_of};
use crate::world::Volume;
use node::config::UnsafeRecover;
use std::collections::BTreeSet;
use storage::ids::TopicId;

/// Milliseconds in which a member writes what it has applied to its files.
const WRITE_MS: u64 = 200;

/// A member from which a store may continue.
pub struct Survivor {
    node: usize,
    /// The copy of its data directory.
    volume: Volume,
    /// What that copy has at least.
    witness: Witness,
}

/// Where the catalog of the recovered store comes from.
struct Origin {
    /// An index into the survivors.
    survivor: usize,
    /// What `unsafe-recover` has printed there.
    output: String,
    /// Whether the survivors run on snapshots, and so have lost their later writes too.
    is_rewound: bool,
}

/// The state of the survivors' files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Intact,
    WithoutAnchor,
    Snapshot,
}

impl Operator<'_> {
    /// "Recover from a lost majority".
    pub fn recover_majority(&mut self, source: Source) -> Done {
        self.pass(WRITE_MS + self.clients.endpoints.any(1_000))?;
        let witnesses = self.witnesses(&self.serving());
        self.pass(WRITE_MS)?;
        self.kill_all();
        let survivors = self.with_volumes(witnesses);
        self.recover_from(survivors, source)
    }

    /// "Take the snapshots".
    pub fn take_snapshots(&mut self, nodes: &[usize]) -> Done<Vec<Survivor>> {
        let witnesses = self.witnesses(nodes);
        self.pass(WRITE_MS)?;
        Ok(self.with_volumes(witnesses))
    }

    /// "Restore from snapshots of volumes".
    pub fn restore_all_volumes(&mut self, snapshots: Vec<Survivor>) -> Done {
        self.kill_all();
        for Survivor { node, volume, .. } in &snapshots {
            self.world.restore_volume(*node, volume);
            let mut request = request(Vec::new());
            request.from_snapshot = true;
            if let Err(why) = self.world.unsafe_recover(*node, &request) {
                return fail(format!("unsafe-recover --from-snapshot fails: {why}"));
            }
        }
        let newest = (0..snapshots.len()).max_by_key(|index| snapshots[*index].witness.catalog.version());
        let origin = Origin {
            survivor: newest.expect("a snapshot"),
            output: String::new(),
            is_rewound: true,
        };
        self.start_survivors(&snapshots, Some(origin))
    }

    /// "Restore only one such member, and recover from it".
    pub fn restore_one_volume(&mut self, snapshot: Vec<Survivor>) -> Done {
        self.kill_all();
        self.recover_from(snapshot, Source::Snapshot)
    }

    /// Steps 2 to 5 of "Recover from a lost majority". The operator may choose any survivor.
    fn recover_from(&mut self, mut survivors: Vec<Survivor>, source: Source) -> Done {
        if self.one_in(2) {
            survivors.sort_by_key(|survivor| std::cmp::Reverse(survivor.witness.catalog.version()));
        }
        let catalog = survivors[0].witness.catalog.clone();
        // A node that the chosen catalog does not know is no member of the recovered store.
        survivors.retain(|survivor| catalog.member(survivor.witness.node).is_some());
        let mut also_lost = BTreeSet::new();
        let chosen = loop {
            let is_lost = |node: &usize| survivors.iter().all(|survivor| survivor.node != *node);
            let lost = (0..self.clients.plan.nodes).filter(is_lost).map(name_of);
            let mut request = request(lost.chain(also_lost.clone()).collect());
            request.from_snapshot = source == Source::Snapshot;
            request.accept_files = source == Source::WithoutAnchor;
            match self.recover_copies(&survivors, &request) {
                Ok(chosen) => break chosen,
                Err(Refusal::OtherReplica(other)) if also_lost.insert(other.clone()) => {
                    let names = |node: usize| [name_of(node), self.world.id(node).to_string()];
                    survivors.retain(|survivor| !names(survivor.node).contains(&other));
                }
                Err(Refusal::OtherReplica(other)) => return fail(format!("unsafe-recover keeps asking for {other}")),
                Err(Refusal::Other(why)) => return fail(format!("unsafe-recover fails: {why}")),
            }
        };
        self.has_new_incarnation |= chosen.is_some();
        let has_lost_several = survivors.len() + 1 < self.clients.plan.nodes;
        if has_lost_several && chosen.is_none() {
            self.accept_loss(&Vec::from_iter(survivors.iter().map(|survivor| &survivor.witness)));
        }
        self.start_survivors(&survivors, chosen)
    }

    /// Runs the command on fresh copies of the survivors, until one begins a new incarnation, which the others join.
    /// If the catalog still has a majority, none does.
    fn recover_copies(&mut self, survivors: &[Survivor], request: &UnsafeRecover) -> Result<Option<Origin>, Refusal> {
        for (index, chosen) in survivors.iter().enumerate() {
            let others = survivors.iter().filter(|other| other.node != chosen.node);
            let mut first = request.clone();
            first.keep = others.clone().map(|other| name_of(other.node)).collect();
            let output = self.recover_copy(chosen, first)?;
            let Some(id) = word_after(&output, "begins incarnation ") else {
                continue;
            };
            for other in others {
                let mut further = request.clone();
                further.incarnation = Some(id.parse().expect("an incarnation"));
                self.recover_copy(other, further)?;
            }
            return Ok(Some(Origin {
                survivor: index,
                output,
                is_rewound: request.from_snapshot,
            }));
        }
        Ok(None)
    }

    fn recover_copy(&mut self, survivor: &Survivor, mut request: UnsafeRecover) -> Result<String, Refusal> {
        self.world.restore_volume(survivor.node, &survivor.volume);
        if request.accept_files {
            let anchor = self.clients.endpoints.pick(&["wal.anchor", "meta.anchor"]);
            self.world.remove_file(survivor.node, anchor);
        }
        self.unsafe_recover(survivor.node, &mut request)
    }

    /// Starts the survivors, and empties all other machines. Without an `origin`, the catalog has lost nothing.
    fn start_survivors(&mut self, survivors: &[Survivor], origin: Option<Origin>) -> Done {
        let nodes: Vec<usize> = survivors.iter().map(|survivor| survivor.node).collect();
        for lost in (0..self.clients.plan.nodes).filter(|node| !nodes.contains(node)) {
            self.world.wipe(lost);
        }
        // The last responses of the old store reach their clients.
        self.pass(WRITE_MS)?;
        if let Some(Origin {
            survivor,
            output,
            is_rewound,
        }) = origin
        {
            self.may_have_lost = true;
            // If only one member is lost, each range with two replicas still has all its records.
            if is_rewound || nodes.len() + 1 != self.clients.plan.nodes {
                self.accept_loss(&Vec::from_iter(survivors.iter().map(|survivor| &survivor.witness)));
            }
            self.world.history.record(|i| {
                let named = numbers_after(&output, "the topic with id ").filter_map(|id| i.ids.topic_name(TopicId(id)));
                i.survival
                    .rewind_catalog(&survivors[survivor].witness, &named.cloned().collect());
                i.rewind_catalog();
            });
        }
        self.start(&nodes)
    }

    /// Leaves out the members that have left since they were witnessed.
    fn with_volumes(&self, witnesses: Vec<(usize, Witness)>) -> Vec<Survivor> {
        let stayed = witnesses
            .into_iter()
            .filter(|(node, witness)| witness.node == self.world.id(*node));
        let survivors = stayed.map(|(node, witness)| Survivor {
            node,
            volume: self.world.snapshot(node),
            witness,
        });
        survivors.collect()
    }

    fn kill_all(&mut self) {
        (0..self.clients.plan.nodes).for_each(|node| self.world.kill(node, false, false));
    }
}
