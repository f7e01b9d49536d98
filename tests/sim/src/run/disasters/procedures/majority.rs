//! The procedures for which all members stop: after a lost majority, and from snapshots.

use super::{Refusal, request, word_after};
use crate::invariants::survival::Witness;
use crate::run::disasters::operator::{Done, Operator, fail, name_of};
use crate::world::Volume;
use node::config::UnsafeRecover;
use std::collections::BTreeSet;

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
        let newest = snapshots
            .iter()
            .max_by_key(|snapshot| snapshot.witness.catalog.version());
        self.start_survivors(&snapshots, &newest.expect("a snapshot").witness, true)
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
        self.start_survivors(&survivors, &survivors[chosen.unwrap_or(0)].witness, has_lost_several)
    }

    /// Runs the command on fresh copies of all survivors. Returns the index of the one that begins a new incarnation.
    fn recover_copies(&mut self, survivors: &[Survivor], request: &UnsafeRecover) -> Result<Option<usize>, Refusal> {
        for Survivor { node, volume, .. } in survivors {
            self.world.restore_volume(*node, volume);
            if request.accept_files {
                let anchor = self.clients.endpoints.pick(&["wal.anchor", "meta.anchor"]);
                self.world.remove_file(*node, anchor);
            }
        }
        for (index, chosen) in survivors.iter().enumerate() {
            let mut request = request.clone();
            let output = self.unsafe_recover(chosen.node, &mut request)?;
            if let Some(id) = word_after(&output, "begins incarnation ") {
                request.incarnation = Some(id.parse().expect("an incarnation"));
                for other in survivors.iter().filter(|other| other.node != chosen.node) {
                    self.unsafe_recover(other.node, &mut request.clone())?;
                }
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Starts the survivors, whose catalog is at least that of `chosen`, and empties all other machines.
    fn start_survivors(&mut self, survivors: &[Survivor], chosen: &Witness, may_lose: bool) -> Done {
        let nodes: Vec<usize> = survivors.iter().map(|survivor| survivor.node).collect();
        for lost in (0..self.clients.plan.nodes).filter(|node| !nodes.contains(node)) {
            self.world.wipe(lost);
        }
        // The last responses of the old store reach their clients.
        self.pass(WRITE_MS)?;
        self.may_have_lost = true;
        if may_lose {
            self.accept_loss(&Vec::from_iter(survivors.iter().map(|survivor| &survivor.witness)));
            self.clients
                .survival(|survival| survival.rewind_catalog(&chosen.catalog));
        }
        self.world.history.record(|i| i.rewind_catalog());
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
