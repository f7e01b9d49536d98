//! Keeps a classic rebalance from waiting for sessions that ran out while the group had no coordinator.
//!
//! Heartbeats are not stored, so a new coordinator gives each member a full session timeout. After a long outage,
//! librdkafka has given up its member id and joins with a new one. The rebalance would wait for the old id for a whole
//! session, and each move of the coordinator would restart that wait.
//!
//! The coordinator can't judge by its own outage, because other nodes may have served the group meanwhile. So each node
//! remembers until when it served a member, and the coordinator asks all of them. It then counts the session from the
//! latest of these times. A member that sends heartbeats thus loses its session no earlier than at a coordinator that
//! never moved. If a node does not respond, the members keep their full timeouts.

use super::coordinator::{Coordinator, GroupKey, LiveGroup, LiveGroups};
use super::group::Group;
use super::member::Millis;
use super::remote::{decode_scope, encode_scope};
use super::results::{GroupError, GroupState};
use futures::future::join_all;
use proto::{SilenceQuery, Silences, peer_request::Request, peer_response::Part};
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long members have to find a new coordinator, even if their sessions have run out. The Java client keeps its
/// member id and its partitions during an outage, and should not lose them afterwards.
const GRACE: Duration = Duration::from_secs(10);
/// Bounds a [`SessionHistory`] to about 2 MB.
const MAX_REMEMBERED: usize = 100_000;

/// Until when this node served the members of the classic groups that it no longer has in memory. It may report too
/// late a time, but never too early a time.
pub(super) struct SessionHistory {
    /// The keys are hashes of member ids.
    served_until: HashMap<u64, Instant>,
    /// Any member may have been served until this time.
    start: Instant,
}

impl Default for SessionHistory {
    fn default() -> Self {
        Self {
            served_until: HashMap::new(),
            start: Instant::now(),
        }
    }
}

impl SessionHistory {
    /// Notes that this node stops serving `group` now.
    pub(super) fn record(&mut self, group: &Group) {
        let Group::Classic(group) = group else { return };
        let now = Instant::now();
        let served = group.members.values().filter(|member| !member.is_unheard());
        self.served_until.extend(served.map(|member| (hash(&member.id), now)));
        if self.served_until.len() > MAX_REMEMBERED {
            *self = Self::default();
        }
    }

    fn silence(&self, member_id: &str) -> Millis {
        let served_until = self.served_until.get(&hash(member_id)).unwrap_or(&self.start);
        served_until.elapsed().as_millis() as Millis
    }

    fn silences(&self, member_ids: &[String]) -> Vec<Millis> {
        member_ids.iter().map(|id| self.silence(id)).collect()
    }
}

fn hash(member_id: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(member_id)
}

/// The sessions that a group had when this coordinator loaded it.
pub(super) struct InheritedSessions {
    loaded_at: Instant,
    needs_check: bool,
}

impl InheritedSessions {
    /// Marks the members of a group that was just loaded. Static members are left out: they replace their own old ids.
    pub(super) fn mark(group: &mut Group) -> Self {
        let mut needs_check = false;
        if let Group::Classic(group) = group {
            for member in group.members.values_mut().filter(|member| member.instance.is_none()) {
                member.has_inherited_session = true;
                needs_check = true;
            }
        }
        Self {
            loaded_at: Instant::now(),
            needs_check,
        }
    }
}

/// The members that have sent no heartbeat since the group was loaded at `loaded_at`. `None` if there are none, or if
/// the group was unloaded since.
fn unheard_members(groups: &LiveGroups, key: &GroupKey, loaded_at: Instant) -> Option<Vec<String>> {
    let live = groups.by_key.get(key)?;
    let Group::Classic(group) = &live.group else {
        return None;
    };
    let unheard = group.members.values().filter(|member| member.is_unheard());
    let ids: Vec<String> = unheard.map(|member| member.id.to_string()).collect();
    (live.inherited.loaded_at == loaded_at && !ids.is_empty()).then_some(ids)
}

impl Coordinator {
    /// Schedules the check of a group's inherited sessions, if its first rebalance at this coordinator has begun.
    pub(super) fn watch_inherited_sessions(&self, key: &GroupKey, live: &mut LiveGroup) {
        if !live.inherited.needs_check || live.group.state() != GroupState::PreparingRebalance {
            return;
        }
        live.inherited.needs_check = false;
        let loaded_at = live.inherited.loaded_at;
        let me = self.me.clone();
        let key = key.clone();
        self.spawn("group-sessions", async move {
            sleep_until(loaded_at + GRACE).await;
            if let Some(me) = me.upgrade() {
                me.backdate_sessions(&key, loaded_at).await;
            }
        });
    }

    async fn backdate_sessions(&self, key: &GroupKey, loaded_at: Instant) -> Option<()> {
        let member_ids = unheard_members(&self.groups.lock(), key, loaded_at)?;
        // Read the nodes first: a node that is missing among them has then already restarted the history.
        let mut others = self.groups.lock().nodes.clone();
        let mut silences = self.groups.lock().history.silences(&member_ids);
        let query = Request::Silence(SilenceQuery {
            group: key.1.to_string(),
            group_scope: Some(encode_scope(key.0)),
            member_ids: member_ids.clone(),
        });
        others.remove(&self.broker.node());
        let forward = self.broker.forward();
        let limit = forward.timing().response();
        let ask = |node| forward.request(node, query.clone(), limit);
        for response in join_all(others.into_iter().map(ask)).await {
            let Ok(Part::Silences(remote)) = response else {
                tracing::debug!(group = %key.1, ?response, "inherited sessions keep their full timeouts");
                return None;
            };
            silences = silences.into_iter().zip(remote.millis).map(|(a, b)| a.min(b)).collect();
        }
        let mut groups = self.groups.lock();
        unheard_members(&groups, key, loaded_at)?;
        let backdated = self.run(&mut groups, key, None, |live, now| {
            if let Group::Classic(group) = &mut live.group {
                for (id, silence) in member_ids.iter().zip(silences) {
                    group.backdate_session(id, silence, now);
                }
            }
        });
        backdated.map(drop)
    }

    /// Responds to a group's new coordinator. Fails if this node still has the group in memory.
    pub(super) fn silences(&self, query: SilenceQuery) -> Result<Silences, GroupError> {
        let key: GroupKey = (decode_scope(query.group_scope), query.group.into());
        let groups = self.groups.lock();
        if groups.by_key.contains_key(&key) {
            return Err(GroupError::CoordinatorLoading);
        }
        let millis = groups.history.silences(&query.member_ids);
        Ok(Silences { millis })
    }

    /// Updates the set of nodes to ask. A node that has left the store may have served any member until now.
    pub(super) fn note_nodes(&self) {
        let state = self.broker.catalog().view();
        let nodes: BTreeSet<_> = state.members().filter_map(|member| member.node).collect();
        let mut groups = self.groups.lock();
        if !groups.nodes.is_subset(&nodes) {
            groups.history = SessionHistory::default();
        }
        groups.nodes = nodes;
    }
}
