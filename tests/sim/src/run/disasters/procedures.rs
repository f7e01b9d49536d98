//! The procedures of `disasters.md`, `volume-snapshots.md` and `damage.md`, step by step.

mod damage;
mod lost_ranges;
mod majority;
mod members;

pub use majority::Source;

use super::operator::{Done, Operator, fail, name_of};
use super::witness::witness;
use crate::invariants::survival::Witness;
use crate::node::DATA;
use cluster::catalog::RangeRow;
use node::config::UnsafeRecover;
use ql::Value;
use storage::ids::{NodeId, RangeId};

/// The problems with this code in a result of INFO FOR HEALTH.
fn problems<'h>(health: &'h Value, code: &str) -> impl Iterator<Item = &'h Value> {
    let all = health.field("problems").items().iter();
    all.filter(move |problem| problem.field("code").as_str() == Some(code))
}

/// Milliseconds until the operator notices a loss. The other members have then noticed it too.
const NOTICE_MS: u64 = 3_500;
/// Milliseconds that the operator allows for an election.
const ELECTION_MS: u64 = 4 * NOTICE_MS;

/// Why `unsafe-recover` has not recovered a member.
enum Refusal {
    /// This member or node must be listed as lost too.
    OtherReplica(String),
    Other(String),
}

fn request(lost: Vec<String>) -> UnsafeRecover {
    UnsafeRecover {
        path: DATA.into(),
        lost,
        keep: Vec::new(),
        accept_files: false,
        from_snapshot: false,
        give_up_only_replicas: false,
        incarnation: None,
    }
}

/// The word that follows `marker` in the output of a command.
fn word_after<'a>(output: &'a str, marker: &str) -> Option<&'a str> {
    output.split_once(marker)?.1.split([' ', ',', '.', ':', '\n']).next()
}

/// The numbers that follow each `marker` in the output of a command.
fn numbers_after(output: &str, marker: &str) -> impl Iterator<Item = u64> {
    let rests = output.split(marker).skip(1);
    rests.filter_map(|rest| word_after(rest, "")?.parse().ok())
}

impl Operator<'_> {
    /// "Replace a dead disk".
    pub fn replace_dead_disk(&mut self, dead: usize) -> Done {
        if self.one_in(2) {
            self.world.start(dead);
        }
        self.pass(NOTICE_MS)?;
        self.continue_with_remaining_replicas(&[dead])
    }

    /// The operator drops a member that seems dead, and that had the node `id`. It then returns with its data.
    pub fn drop_and_bring_back(&mut self, absent: usize, id: NodeId) -> Done {
        for _ in 0..1 + self.clients.endpoints.any(2) {
            self.pass(NOTICE_MS)?;
            self.try_drop(absent, "")?;
        }
        self.pass(self.clients.endpoints.any(NOTICE_MS))?;
        // A member that was dropped earlier may have left before the disaster.
        if self.world.id(absent) != id {
            return Ok(());
        }
        self.start(&[absent])
    }

    /// Two dropped members were deleted before others had their replicas.
    pub fn continue_without_dropped(&mut self, dropped: &[usize]) -> Done {
        self.pass(NOTICE_MS)?;
        let witnesses = self.witnesses(&self.serving());
        self.accept_loss(&Vec::from_iter(witnesses.iter().map(|(_, witness)| witness)));
        dropped.iter().try_for_each(|node| self.try_drop(*node, ""))?;
        self.continue_with_remaining_replicas(dropped)
    }

    /// "Continue with the remaining replica", unless each range has three replicas of which only one is lost.
    fn continue_with_remaining_replicas(&mut self, dead: &[usize]) -> Done {
        let catalog = self.catalog();
        let is_lost = |name: &String| {
            let node = catalog.member_named(name).and_then(|member| member.node);
            node.is_some_and(|node| dead.iter().all(|dead| self.world.id(*dead) != node))
        };
        let lost: Vec<String> = dead.iter().map(|node| name_of(*node)).filter(is_lost).collect();
        if self.has_lost_catalog()? {
            return self.recover_majority(Source::Intact);
        }
        let is_safe = |row: &RangeRow| row.voters.len() >= 3 && row.holders().count() == row.voters.len();
        let is_safe = catalog
            .ranges()
            .all(|row| row.is_empty() || is_safe(row) && !self.is_short_of_voters(row.id));
        if lost.is_empty() || is_safe && dead.len() == 1 {
            return Ok(());
        }
        let members = Vec::from_iter(self.serving().into_iter().map(|node| (node, self.world.id(node))));
        for (node, id) in members {
            self.stop(&[node])?;
            // A dropped member may have left meanwhile.
            if self.world.id(node) != id {
                continue;
            }
            let recovered = self.unsafe_recover(node, &mut request(lost.clone()));
            self.start(&[node])?;
            match recovered {
                Ok(_) => {}
                Err(Refusal::OtherReplica(_)) => return self.recover_majority(Source::Intact),
                Err(Refusal::Other(why)) => return fail(format!("unsafe-recover fails: {why}")),
            }
        }
        Ok(())
    }

    /// Whether a range has no leader, and fewer voters than the three in its row. A member that was dropped by force
    /// loses its vote before its successor gets one.
    fn is_short_of_voters(&self, id: RangeId) -> bool {
        let replicas = || self.serving_nodes().filter_map(|node| node.host.range(id));
        !replicas().any(|range| range.leadership().borrow().serves_here)
            && replicas().any(|range| range.voters().len() == 2)
    }

    /// Whether health says that the store has no majority, or that the catalog still has no leader after an election.
    fn has_lost_catalog(&mut self) -> Done<bool> {
        for _ in 0..ELECTION_MS / NOTICE_MS {
            let health = self.must("INFO FOR HEALTH")?;
            let is_down = health.field("state").as_str() == Some("down");
            if is_down || problems(&health, "catalog_without_leader").next().is_none() {
                return Ok(is_down);
            }
            self.pass(NOTICE_MS)?;
        }
        Ok(true)
    }

    /// Runs the command, and corrects it as its error messages say.
    fn unsafe_recover(&mut self, node: usize, request: &mut UnsafeRecover) -> Result<String, Refusal> {
        loop {
            let why = match self.world.unsafe_recover(node, request) {
                Ok(output) => {
                    let children = output.lines().filter(|line| line.contains(" is being split off"));
                    let children = children.flat_map(|line| numbers_after(line, "range "));
                    self.unborn_ranges.extend(children.map(|id| RangeId(id as u32)));
                    return Ok(output);
                }
                Err(why) => why,
            };
            let is_unknown = |name: &String| {
                why.starts_with(&format!("{name} is ")) || why.ends_with(&format!("no member with node id {name}"))
            };
            if let Some(other) = word_after(&why, "also has a replica on ") {
                return Err(Refusal::OtherReplica(other.to_owned()));
            } else if why.contains("add --give-up-only-replicas") && !request.give_up_only_replicas {
                request.give_up_only_replicas = true;
                let ranges = numbers_after(&why, "range ").map(|id| RangeId(id as u32));
                self.confirmed_ranges.extend(ranges);
            } else if request.lost.iter().chain(&request.keep).any(is_unknown) {
                request.lost.retain(|name| !is_unknown(name));
                request.keep.retain(|name| !is_unknown(name));
            } else {
                return Err(Refusal::Other(why));
            }
        }
    }

    fn witnesses(&self, nodes: &[usize]) -> Vec<(usize, Witness)> {
        let of = |node: &usize| Some((*node, witness(self.world.open(*node)?, &self.world.history)));
        nodes.iter().filter_map(of).collect()
    }

    /// Several members are lost, and with them what only they had.
    fn accept_loss(&mut self, survivors: &[&Witness]) {
        self.may_have_lost = true;
        self.clients.survival(|survival| survival.keep_only(survivors));
    }
}
