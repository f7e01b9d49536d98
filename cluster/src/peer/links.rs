//! The state of this node's links, and the path that its calls to each member take.
//!
//! A call goes directly to its target unless that link is down. The call then takes a path that another member offers,
//! and that has passed a probe. A path names all its members, so no path has a loop (path-vector routing). The layers
//! above thus see only clean network partitions: members that are connected in any way can call each other.
//!
//! Calls fail as soon as their path is given up, so no caller waits for a TCP timeout.

use super::Class;
use super::padding::Padding;
use super::round_trips::{ProbeTimes, RoundTrip};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::NodeId;
use storage::planted::{self, Bug};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The longest time for which a recovered direct link must stay up before calls use it again. Until then, other members
/// keep relaying the calls.
const MAX_TRIAL_TIME: Duration = Duration::from_secs(10);

/// The relays in order, followed by the member that is called. A path is never empty.
pub(super) type Path = Vec<NodeId>;

/// The members that a node can't call directly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokenLinks {
    /// The members that the node calls through other members, each with the first relay.
    pub relayed: BTreeMap<NodeId, NodeId>,
    /// The members that the node can't call at all.
    pub cut_off: BTreeSet<NodeId>,
}

/// What the probes of a link have shown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum LinkState {
    /// No probe has completed yet, or the member responds to probes with a refusal. Calls use the direct link, so that
    /// a caller sees the member's reason if it is refused, too.
    #[default]
    Untested,
    /// The member responds to the probes. The field lists the paths on which that member offers to relay calls to other
    /// members.
    Up(Vec<Path>),
    /// The member does not respond to the probes.
    Down,
}

/// The network path and the connection that a call to another member uses.
#[derive(Clone)]
pub(super) struct CallRoute {
    pub path: Path,
    /// Selects one of the connections to the first member on `path`, such as the one for urgent traffic or the one for
    /// bulk traffic.
    pub class: Class,
    /// Cancelled when this node gives up the route. The call then fails at once, instead of waiting for a TCP timeout.
    pub ended: CancellationToken,
}

#[derive(Default)]
struct Link {
    state: LinkState,
    up_since: Option<Instant>,
    /// The traffic classes for which no connection to this member can be opened. Their calls share the connection of
    /// `Class::Urgent` instead.
    blocked: BTreeSet<Class>,
    /// Cancelling this token ends all calls in progress on this link.
    calls: CancellationToken,
    detour: Option<Detour>,
    padding: Padding,
    probe_times: ProbeTimes,
}

struct Detour {
    path: Path,
    since: Instant,
    calls: CancellationToken,
}

/// The state of this node's link to each other member.
pub(super) struct LinkTable {
    me: NodeId,
    links: BTreeMap<NodeId, Link>,
}

impl Link {
    fn end_calls(&mut self) {
        std::mem::take(&mut self.calls).cancel();
    }

    /// Whether this direct link has been up long enough for calls to switch back to it from the relayed path `detour`.
    /// It must have been up for as long as its outage lasted, or for `MAX_TRIAL_TIME` if that is shorter.
    fn has_passed_trial(&self, detour: &Detour) -> bool {
        let trial_time = |up: Instant| MAX_TRIAL_TIME.min(up - detour.since);
        self.state != LinkState::Down && self.up_since.is_none_or(|up| up.elapsed() >= trial_time(up))
    }
}

impl LinkTable {
    pub fn new(me: NodeId) -> Self {
        let links = BTreeMap::new();
        Self { me, links }
    }

    /// The route for a call to the member `to`, either direct or relayed by other members. `None` if there is no path.
    pub fn route(&mut self, to: NodeId, class: Class) -> Option<CallRoute> {
        let Some(detour) = self.links.get(&to).and_then(|link| link.detour.as_ref()) else {
            return self.direct_route(to, class);
        };
        let path = detour.path.clone();
        let ended = detour.calls.clone();
        let class = self.direct_route(path[0], class)?.class;
        Some(CallRoute { path, class, ended })
    }

    /// The direct route for a call to `to`. `None` if the link is down.
    pub fn direct_route(&mut self, to: NodeId, class: Class) -> Option<CallRoute> {
        let link = self.links.entry(to).or_default();
        (link.state != LinkState::Down).then(|| CallRoute {
            path: vec![to],
            class: if link.blocked.contains(&class) {
                Class::Urgent
            } else {
                class
            },
            ended: link.calls.clone(),
        })
    }

    /// The `Padding` of the link to `node`. It decides the size of the probes that test this link.
    pub fn padding(&mut self, node: NodeId) -> Padding {
        self.links.entry(node).or_default().padding.clone()
    }

    /// Records how long a successful probe took.
    pub fn record_probe(&mut self, node: NodeId, class: Class, duration: Duration) {
        if let Some(link) = self.links.get_mut(&node) {
            link.probe_times.record(class, duration);
        }
    }

    pub fn round_trip(&self, node: NodeId) -> Option<RoundTrip> {
        self.links.get(&node)?.probe_times.round_trip()
    }

    /// The paths by which this node can reach other members. It offers to relay calls along these paths.
    pub fn paths(&self) -> Vec<Path> {
        if planted::has(Bug::NeverRelays) {
            return Vec::new();
        }
        let path = |(node, link): (&NodeId, &Link)| match &link.detour {
            Some(detour) => Some(detour.path.clone()),
            None => link.up_since.map(|_| vec![*node]),
        };
        self.links.iter().filter_map(path).collect()
    }

    pub fn broken(&self) -> BrokenLinks {
        let mut broken = BrokenLinks::default();
        for (node, link) in &self.links {
            if let Some(detour) = &link.detour {
                broken.relayed.insert(*node, detour.path[0]);
            } else if link.state == LinkState::Down {
                broken.cut_off.insert(*node);
            }
        }
        broken
    }

    pub fn set_state(&mut self, node: NodeId, state: LinkState) {
        let link = self.links.entry(node).or_default();
        link.up_since = matches!(state, LinkState::Up(_)).then(|| link.up_since.unwrap_or_else(Instant::now));
        if state == LinkState::Down {
            link.blocked.clear();
            link.end_calls();
        }
        link.state = state;
        self.end_outdated_detours();
    }

    /// Records whether the traffic class `class` is blocked: no connection of that class to `node` can be opened,
    /// although the connection of `Class::Urgent` works. Returns whether the recorded state has changed.
    pub fn set_blocked(&mut self, node: NodeId, class: Class, is_blocked: bool) -> bool {
        let link = self.links.entry(node).or_default();
        if is_blocked {
            return link.blocked.insert(class);
        }
        let was_blocked = link.blocked.remove(&class);
        if was_blocked {
            // The connection for `class` works again. End the running calls, because long-lived streams that fell back
            // to the connection of `Class::Urgent` would otherwise stay there for ever.
            link.end_calls();
            self.end_outdated_detours();
        }
        was_blocked
    }

    /// Forgets former members.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.links.retain(|node, _| is_member(*node));
        self.end_outdated_detours();
    }

    pub fn is_down(&self, node: NodeId) -> bool {
        self.links.get(&node).is_some_and(|link| link.state == LinkState::Down)
    }

    /// The routes to `to` that other members offer, shortest first. An offer may be outdated.
    pub fn offers(&self, to: NodeId) -> Vec<CallRoute> {
        let through = |(relay, link): (&NodeId, &Link)| {
            let LinkState::Up(paths) = &link.state else { return None };
            let rest = paths
                .iter()
                .find(|path| path.last() == Some(&to) && !path.contains(&self.me))?;
            Some(CallRoute {
                path: [&[*relay], rest.as_slice()].concat(),
                class: Class::Urgent,
                ended: link.calls.child_token(),
            })
        };
        let mut offers: Vec<_> = self.links.iter().filter_map(through).collect();
        offers.sort_by_key(|offer| offer.path.len());
        offers
    }

    /// Gives up the direct link to `to`, and sends the calls along `offer`. If they already take a detour, they keep
    /// that one, because a switch would end them. Returns a token that is cancelled when the detour ends.
    pub fn bypass(&mut self, to: NodeId, offer: CallRoute) -> CancellationToken {
        self.end_outdated_detours();
        let detour = self.links.entry(to).or_default().detour.get_or_insert(Detour {
            path: offer.path,
            since: Instant::now(),
            calls: offer.ended,
        });
        let ended = detour.calls.clone();
        self.set_state(to, LinkState::Down);
        ended
    }

    /// Ends the detours that their relays no longer offer, or whose direct links work again.
    fn end_outdated_detours(&mut self) {
        let is_outdated = |(node, link): &(&NodeId, &Link)| {
            link.detour.as_ref().is_some_and(|detour| {
                let is_offered = self.offers(**node).iter().any(|offer| offer.path == detour.path);
                !is_offered || detour.calls.is_cancelled() || link.has_passed_trial(detour)
            })
        };
        let outdated: Vec<_> = self.links.iter().filter(is_outdated).map(|(node, _)| *node).collect();
        for node in outdated {
            if let Some(detour) = self.links.entry(node).or_default().detour.take() {
                detour.calls.cancel();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const ME: NodeId = NodeId(1);
    const FAR: NodeId = NodeId(2);
    const RELAY: NodeId = NodeId(3);
    const OTHER: NodeId = NodeId(4);

    fn with_detour() -> LinkTable {
        let mut table = LinkTable::new(ME);
        table.set_state(OTHER, LinkState::Up(vec![vec![RELAY, FAR]]));
        table.set_state(RELAY, LinkState::Up(vec![vec![ME], vec![FAR]]));
        let shortest = table.offers(FAR).remove(0);
        table.bypass(FAR, shortest);
        table
    }

    fn route(table: &mut LinkTable) -> CallRoute {
        table.route(FAR, Class::Forward).unwrap()
    }

    #[test]
    fn calls_take_the_shortest_detour_and_end_with_it() {
        let mut table = with_detour();
        let call = route(&mut table);
        assert_eq!(call.path, [RELAY, FAR]);
        table.set_state(RELAY, LinkState::Down);
        assert!(call.ended.is_cancelled());
        assert!(
            table.route(FAR, Class::Forward).is_none(),
            "the other offer has passed no probe"
        );
        assert_eq!(table.offers(FAR)[0].path, [OTHER, RELAY, FAR]);
    }

    #[test]
    fn no_path_leads_back_through_the_caller() {
        let mut table = LinkTable::new(ME);
        table.set_state(RELAY, LinkState::Up(vec![vec![ME, FAR]]));
        table.set_state(FAR, LinkState::Down);
        assert!(table.offers(FAR).is_empty());
        assert_eq!(table.broken().cut_off, [FAR].into());
    }

    #[tokio::test(start_paused = true)]
    async fn a_flapping_link_does_not_get_its_calls_back() {
        let mut table = with_detour();
        let call = route(&mut table);
        for _ in 0..3 {
            table.set_state(FAR, LinkState::Down);
            advance(MAX_TRIAL_TIME).await;
            table.set_state(FAR, LinkState::Up(Vec::new()));
            advance(MAX_TRIAL_TIME / 2).await;
            table.set_state(FAR, LinkState::Up(Vec::new()));
            assert!(!call.ended.is_cancelled());
        }
        advance(MAX_TRIAL_TIME / 2).await;
        table.set_state(FAR, LinkState::Up(Vec::new()));
        assert_eq!(route(&mut table).path, [FAR]);
    }

    #[test]
    fn calls_share_the_urgent_connection_only_while_theirs_is_blocked() {
        let mut table = LinkTable::new(ME);
        table.set_blocked(FAR, Class::Forward, true);
        let call = route(&mut table);
        assert_eq!(call.class, Class::Urgent);
        table.set_blocked(FAR, Class::Forward, false);
        assert!(call.ended.is_cancelled());
        assert_eq!(route(&mut table).class, Class::Forward);
    }
}
