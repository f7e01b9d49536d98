//! The routing table: which member leads each range.
//!
//! ```text
//!   leadership of this node's ranges     --+
//!   leadership feeds of other members    --+-->  Routes::table()  -->  range -> Leader { node, epoch, serves_here }
//! ```
//!
//! A lookup takes two pointer loads and no lock; a [`Table`] is an immutable snapshot. The table is the only source of
//! the leaders in client responses and of the targets of forwarding. [`MemberStatus`] adds which members are alive and
//! in sync.
//!
//! A range never has two leaders in the same term, because Raft elects at most one candidate per term. Any member's
//! report of a leader can therefore be trusted, and the leader of a later term always replaces an earlier one.
//!
//! A later term without a leader usually means an election, so it hides the last leader. But a candidate may die, or
//! leave the range, before any voter hears of its term. The last leader then continues, and its next status report
//! makes it visible again.

mod members;

pub use members::{BrokenLink, MemberStatus, MissingData, NoMajority, Operation, Reassignment};

use crate::raft::{Leadership, Range};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use storage::tasks;
use tokio::sync::watch;
use tokio::time::Instant;

/// The member that leads a range, and serves its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub node: NodeId,
    /// Raft term of the range, which is the leader epoch of its partitions.
    pub epoch: u64,
    /// Whether the leader is this node, and is ready to serve requests.
    pub serves_here: bool,
}

/// The latest Raft term of a range that is known to have a leader, and what is known about that leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LatestTerm {
    term: u64,
    leader: Option<NodeId>,
    /// The highest term that a member has reported without a leader.
    election_term: u64,
    /// Whether the leader's last status report lists the range as led, and came after the news of `election_term`.
    is_confirmed: bool,
    /// Whether this node leads the range, and is ready to serve requests.
    serves_here: bool,
    /// When this node last stopped serving the range.
    served_until: Option<Instant>,
}

impl LatestTerm {
    /// Merges a report that `leader` leads the range in `term`. The result does not depend on the order in which
    /// reports arrive.
    fn merge(&mut self, term: u64, leader: Option<NodeId>) {
        if leader.is_some() && term > self.term {
            *self = Self {
                term,
                leader,
                election_term: self.election_term,
                served_until: self.serves_here.then(Instant::now).or(self.served_until),
                ..Self::default()
            }
        } else if leader.is_none() && term > self.election_term {
            self.election_term = term;
            self.is_confirmed = false;
        }
    }

    fn is_challenged(&self) -> bool {
        self.election_term > self.term
    }

    /// The leader, unless an election seems to be in progress.
    fn current_leader(&self) -> Option<NodeId> {
        self.leader
            .filter(|_| !self.is_challenged() || self.is_confirmed || self.serves_here)
    }

    /// Merges the leadership that this node's own replica of the range reports.
    fn merge_local(&mut self, now: Leadership) {
        self.merge(now.term, now.leader);
        let serves_here = now.serves_here && now.term == self.term;
        if self.serves_here && !serves_here {
            self.served_until = Some(Instant::now());
        }
        self.serves_here = serves_here;
    }
}

type LatestTerms = BTreeMap<RangeId, LatestTerm>;

/// The routing table of a node. Cheap to clone; all clones share their state.
#[derive(Clone)]
pub struct Routes {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    terms: ArcSwap<LatestTerms>,
    members: ArcSwap<MemberStatus>,
    /// When each member's stream of leadership reports last broke.
    disconnects: Mutex<BTreeMap<NodeId, Instant>>,
    /// Incremented with every change of leaders.
    changed: watch::Sender<u64>,
    elections_won: AtomicU64,
}

/// A snapshot of the routing table.
#[derive(Clone)]
pub struct Table {
    node: NodeId,
    terms: Arc<LatestTerms>,
    members: Arc<MemberStatus>,
}

impl Routes {
    /// An empty table for `node`.
    pub fn new(node: NodeId) -> Self {
        Self {
            inner: Arc::new(Inner {
                node,
                terms: ArcSwap::default(),
                members: ArcSwap::default(),
                disconnects: Mutex::default(),
                changed: watch::Sender::new(0),
                elections_won: AtomicU64::new(0),
            }),
        }
    }

    /// The current table. Never blocks.
    pub fn table(&self) -> Table {
        Table {
            node: self.inner.node,
            terms: self.inner.terms.load_full(),
            members: self.members(),
        }
    }

    /// The last reported status of the members, such as which are reachable and which are in sync.
    pub fn members(&self) -> Arc<MemberStatus> {
        self.inner.members.load_full()
    }

    /// Sets the status of the members.
    pub fn set_members(&self, members: MemberStatus) {
        let now = Arc::new(members);
        let before = self.inner.members.swap(now.clone());
        if before.down != now.down || before.no_majority != now.no_majority {
            self.inner.changed.send_modify(|version| *version += 1);
        }
    }

    /// Notes that a member's stream has broken. That is the first sign of an ended process, but no proof.
    pub(crate) fn note_disconnect(&self, node: NodeId) {
        self.inner.disconnects.lock().insert(node, Instant::now());
    }

    /// Forgets the disconnects of members whose processes may still run, or that have left the store.
    pub(crate) fn retain_disconnects(&self, keep: impl Fn(NodeId) -> bool) {
        self.inner.disconnects.lock().retain(|node, _| keep(*node));
        self.inner.changed.send_modify(|version| *version += 1);
    }

    /// The members whose processes seem to have ended `within` the given time, and when. This is only a hint that
    /// leaders are about to change: [`crate::liveness`] decides whether a member is down.
    pub fn disconnects(&self, within: Duration) -> BTreeMap<NodeId, Instant> {
        let disconnects = self.inner.disconnects.lock();
        let recent = disconnects.iter().filter(|(_, at)| at.elapsed() < within);
        recent.map(|(node, at)| (*node, *at)).collect()
    }

    /// Returns a receiver that is notified when a range's leader changes, and when this node loses or regains contact
    /// with another member or with a majority of the catalog's voters.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }

    /// Adds a range of this node, with its current state, and keeps it up to date. Call within a tokio runtime.
    pub fn follow(&self, range: &Range) {
        let routes = self.clone();
        let id = range.id();
        let mut leadership = range.leadership();
        let mut last_led = None;
        let mut update = move |now: Leadership| {
            if now.serves_here && last_led.replace(now.term) != Some(now.term) {
                routes.inner.elections_won.fetch_add(1, Relaxed);
            }
            routes.change(|terms| terms.entry(id).or_default().merge_local(now));
        };
        let now = *leadership.borrow_and_update();
        update(now);
        tasks::spawn("routes", async move {
            while leadership.changed().await.is_ok() {
                let now = *leadership.borrow_and_update();
                update(now);
            }
        });
    }

    /// How many times this node has become the leader of a range.
    pub fn elections_won(&self) -> u64 {
        self.inner.elections_won.load(Relaxed)
    }

    /// Handles another member's report that `leader` leads `range` in `term`. `leader` is `None` if that member knows
    /// no leader.
    pub fn hear(&self, range: RangeId, term: u64, leader: Option<NodeId>) {
        self.change(|terms| terms.entry(range).or_default().merge(term, leader));
    }

    /// Handles a status report of the member `node`. `led_term` returns the term in which that member leads a range.
    pub(crate) fn hear_status(&self, node: NodeId, led_term: impl Fn(RangeId) -> Option<u64>) {
        let is_in_doubt = |known: &LatestTerm| known.leader == Some(node) && known.is_challenged();
        if !self.inner.terms.load().values().any(is_in_doubt) {
            return;
        }
        self.change(|terms| {
            for (range, known) in terms.iter_mut().filter(|(_, known)| is_in_doubt(known)) {
                known.is_confirmed = led_term(*range) == Some(known.term);
            }
        });
    }

    fn change(&self, change: impl Fn(&mut LatestTerms)) {
        let before = self.inner.terms.rcu(|terms| {
            let mut terms = LatestTerms::clone(terms);
            change(&mut terms);
            terms
        });
        if before != self.inner.terms.load_full() {
            self.inner.changed.send_modify(|version| *version += 1);
        }
    }
}

impl Table {
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The members that are alive and in sync.
    pub fn members(&self) -> &MemberStatus {
        &self.members
    }

    /// Considers all data ranges that the member `leader` leads now, and returns the latest time at which this node
    /// stopped leading one of them. Returns `None` if this process has led none of them.
    pub fn lost_leadership_to(&self, leader: NodeId) -> Option<Instant> {
        let led = self
            .terms
            .iter()
            .filter(|(range, known)| **range != SYSTEM_RANGE && known.current_leader() == Some(leader));
        led.filter_map(|(_, known)| known.served_until).max()
    }

    /// The leader of a range. `None` during an election, if no member has reported a leader, or if the leader is down.
    pub fn range(&self, range: RangeId) -> Option<Leader> {
        let known = self.terms.get(&range)?;
        Some(Leader {
            node: known
                .current_leader()
                .filter(|node| !self.members.down.contains(node))?,
            epoch: known.term,
            serves_here: known.serves_here,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn local(term: u64, leader: Option<u128>, serves_here: bool) -> Leadership {
        Leadership {
            leader: leader.map(NodeId),
            term,
            serves_here,
        }
    }

    /// The leader of range 1 as node 1 knows it after a local and a remote report. The order of the reports does not
    /// matter.
    fn known(local: Leadership, heard: (u64, Option<u128>)) -> Option<(u128, u64, bool)> {
        let [one, other] = [true, false].map(|first| {
            let routes = Routes::new(NodeId(1));
            let hear = || routes.hear(RangeId(1), heard.0, heard.1.map(NodeId));
            if first {
                hear();
            }
            routes.change(|terms| terms.entry(RangeId(1)).or_default().merge_local(local));
            hear();
            leader(&routes, 1)
        });
        assert_eq!(one, other);
        one
    }

    fn leader(routes: &Routes, range: u32) -> Option<(u128, u64, bool)> {
        let leader = routes.table().range(RangeId(range));
        leader.map(|l| (l.node.0, l.epoch, l.serves_here))
    }

    #[test]
    fn the_latest_term_wins() {
        let lead = local(5, Some(1), true);
        assert_eq!(known(lead, (4, Some(2))), Some((1, 5, true)));
        // This node led once and has not noticed the new leader yet.
        assert_eq!(known(lead, (6, Some(2))), Some((2, 6, false)));
        // No leader is known during an election.
        assert_eq!(known(local(5, Some(2), false), (6, None)), None);
        assert_eq!(known(local(7, None, false), (6, Some(2))), None);
    }

    /// Regression test: a member was removed from a range just as it stood for election. Its term reached no voter, but
    /// hid the leader from all routing tables for ever.
    #[test]
    fn a_lone_candidate_does_not_hide_a_leader_that_continues() {
        assert_eq!(known(local(5, Some(1), true), (6, None)), Some((1, 5, true)));
        let routes = Routes::new(NodeId(1));
        routes.hear(RangeId(1), 5, Some(NodeId(2)));
        routes.hear(RangeId(1), 6, None);
        let after_status = |node, led_term| {
            routes.hear_status(NodeId(node), |_| led_term);
            leader(&routes, 1)
        };
        assert_eq!(after_status(3, Some(4)), None);
        assert_eq!(after_status(2, Some(5)), Some((2, 5, false)));
        assert_eq!(after_status(2, None), None);
    }

    #[test]
    fn any_member_may_report_the_leader_of_a_term() {
        assert_eq!(known(local(6, None, false), (6, Some(2))), Some((2, 6, false)));
        // Other members learn that this node leads before it is ready to serve.
        assert_eq!(known(local(6, None, false), (6, Some(1))), Some((1, 6, false)));
        // This node stops.
        assert_eq!(known(Leadership::default(), (6, Some(1))), Some((1, 6, false)));
    }

    #[test]
    fn an_ended_leader_is_not_listed() {
        let routes = Routes::new(NodeId(1));
        let hear = |range, term, leader| routes.hear(RangeId(range), term, Some(NodeId(leader)));
        hear(1, 4, 2);
        hear(2, 4, 3);
        routes.set_members(MemberStatus {
            down: [NodeId(2)].into(),
            ..MemberStatus::default()
        });
        assert_eq!((leader(&routes, 1), leader(&routes, 2)), (None, Some((3, 4, false))));
        // A report from a member that has not noticed that the leader is down changes nothing.
        hear(1, 4, 2);
        assert_eq!(leader(&routes, 1), None);
        hear(1, 5, 3);
        assert_eq!(leader(&routes, 1), Some((3, 5, false)));
        hear(1, 6, 2);
        routes.set_members(MemberStatus::default());
        assert_eq!(leader(&routes, 1), Some((2, 6, false)));
    }

    #[test]
    fn ranges_of_other_members_are_known_from_their_reports() {
        let routes = Routes::new(NodeId(1));
        routes.hear(RangeId(1), 3, Some(NodeId(2)));
        assert_eq!(leader(&routes, 1), Some((2, 3, false)));
        assert_eq!(leader(&routes, 2), None);
    }

    proptest! {
        /// A term has only one leader, no matter which members report it.
        #[test]
        fn the_order_of_reports_does_not_matter(
            news in proptest::collection::vec((1..6u64, any::<bool>()), 1..12),
            order in any::<proptest::sample::Index>(),
        ) {
            let all = |news: &[(u64, bool)]| {
                let mut known = LatestTerm::default();
                for (term, knows) in news {
                    known.merge(*term, knows.then_some(NodeId(u128::from(term * 7 % 3))));
                }
                known
            };
            let mut turned = news.clone();
            turned.rotate_left(order.index(news.len()));
            prop_assert_eq!(all(&news), all(&turned));
            turned.reverse();
            prop_assert_eq!(all(&news), all(&turned));
        }
    }
}
