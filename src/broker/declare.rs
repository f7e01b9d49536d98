//! Runs declarations (DDL statements), and waits until all live members know their effect.
//!
//! ```text
//!   propose --> applied at the catalog's leader, and here --> every live member: applied there, leaders known?
//!                                                        \--> leaders known here?
//! ```
//!
//! The declaration is already durable when the wait begins, and is never rolled back. So if the wait times out, the
//! client still gets a success. An error would be misleading: older Kafka brokers responded with REQUEST_TIMED_OUT, and
//! a client that retried then got "topic exists". Until a member knows the declaration, it responds with retriable
//! errors (Kafka's codes 3, 5 or 6).

use super::BrokerParts;
use super::follower_reads::READ_LEASE;
use crate::work::{self, ENTRY_BYTES};
use cluster::catalog::{Catalog, CatalogCommand, CatalogError, CatalogFailure, CatalogReply, CatalogState};
use cluster::catalog::{CleanupChange, TopicChange};
use cluster::forward::Forward;
use cluster::routes::Routes;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use proto::{peer_request::Request, peer_response::Part};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, TopicId};
use storage::machine::LogIndex;
use tokio::time::{Instant, sleep_until, timeout};

/// The store version from which compaction keeps the records without a key on every member.
const KEYLESS_RECORDS_VERSION: u32 = 4;

/// Lists the members that were heard from recently, possibly including this node. A declaration waits for these members
/// before it returns.
pub type LiveMembers = Arc<dyn Fn() -> BTreeSet<NodeId> + Send + Sync>;

/// What all members should know before a declaration returns: the catalog up to a log index, and the partition leaders
/// of some topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeclarationTarget {
    /// The members must have applied the catalog's Raft log up to this index.
    pub(super) index: LogIndex,
    /// The topics for which the members must know the leader of every partition.
    pub(super) topics: Vec<TopicId>,
}

impl DeclarationTarget {
    /// Combines two targets into one that waits for both.
    pub fn and(mut self, other: Self) -> Self {
        self.index = self.index.max(other.index);
        self.topics.extend(other.topics);
        self
    }
}

/// The ids of the topics in the catalog's reply.
fn topics(reply: &CatalogReply) -> Vec<TopicId> {
    match reply {
        CatalogReply::Topic(topic) => vec![topic.id],
        CatalogReply::Together(replies) => replies.iter().flat_map(topics).collect(),
        CatalogReply::Done | CatalogReply::Store(_) | CatalogReply::Broker(_) | CatalogReply::ProducerIds(_) => {
            Vec::new()
        }
    }
}

/// Whether the command turns compaction on for a topic that exists, and so may have records without a key.
fn starts_compaction(command: &CatalogCommand, state: &CatalogState) -> bool {
    match command {
        CatalogCommand::AlterTopic { topic, changes } => {
            let compacts = |change: &TopicChange| match change {
                TopicChange::Cleanup(CleanupChange::Policy(policy)) => policy.compacts(),
                _ => false,
            };
            let topic = state.topic_by_id(*topic);
            topic.is_some_and(|topic| !topic.cleanup.policy.compacts()) && changes.iter().any(compacts)
        }
        CatalogCommand::OnBehalfOf { command, .. }
        | CatalogCommand::Avoiding { command, .. }
        | CatalogCommand::WithTopicLimit { command, .. } => starts_compaction(command, state),
        CatalogCommand::Batch(commands) => commands.iter().any(|command| starts_compaction(command, state)),
        _ => false,
    }
}

/// Refuses a command that would make a member of an earlier release delete records, also after a rollback.
fn check_store_version(command: &CatalogCommand, state: &CatalogState) -> Result<(), CatalogError> {
    if state.store_version() < KEYLESS_RECORDS_VERSION && starts_compaction(command, state) {
        return Err(CatalogError::InvalidValue(format!(
            "compacting an existing topic needs store version {KEYLESS_RECORDS_VERSION}, because earlier releases \
             delete its records that have no key; complete the upgrade, or declare a new topic with compaction"
        )));
    }
    Ok(())
}

/// Changes the catalog, and waits until the members know the change.
pub struct Declarations {
    node: NodeId,
    catalog: Catalog,
    routes: Routes,
    forward: Forward,
    live: LiveMembers,
    range_wait: Duration,
    /// Set while this node is starting: the last declaration that it has promised to apply before it serves clients.
    promised: Mutex<Option<LogIndex>>,
}

impl Declarations {
    pub(super) fn new(parts: &BrokerParts) -> Self {
        Self {
            node: parts.node,
            catalog: parts.catalog.clone(),
            routes: parts.routes.clone(),
            forward: parts.forward.clone(),
            live: parts.live_members.clone(),
            range_wait: parts.config.range_wait,
            promised: Mutex::default(),
        }
    }

    /// Proposes a declaration. Returns once every live member has applied it and knows a leader for each partition of
    /// its topics.
    ///
    /// # Errors
    /// The catalog refused the command, or the proposal failed. A member that takes too long is not an error.
    pub fn declare(&self, command: CatalogCommand) -> BoxFuture<'_, Result<CatalogReply, CatalogFailure>> {
        Box::pin(async move {
            let (reply, declared) = self.declare_local(command).await?;
            self.wait_for_members(declared).await;
            Ok(reply)
        })
    }

    /// Proposes a declaration. Returns once this node has applied it. Pass the returned target to
    /// [`Self::wait_for_members`].
    ///
    /// # Errors
    /// The catalog refused the command, or the proposal failed.
    pub async fn declare_local(
        &self,
        command: CatalogCommand,
    ) -> Result<(CatalogReply, DeclarationTarget), CatalogFailure> {
        check_store_version(&command, &self.catalog.view())?;
        work::count(|work| work.stored += ENTRY_BYTES + command.encode().map_or(0, |encoded| encoded.size()));
        let (index, reply) = self.catalog.propose_at(self.with_avoided(command)).await?;
        work::count(|work| work.has_changed = true);
        let topics = topics(&reply);
        Ok((reply, DeclarationTarget { index, topics }))
    }

    /// Adds to the command the members and ranges on which the catalog should not place new partitions. These are the
    /// members that are down or have a full disk, and the ranges that have fewer voters than their replication factor.
    /// Avoiding them gives a new partition a leader and all its replicas at once.
    fn with_avoided(&self, command: CatalogCommand) -> CatalogCommand {
        let live = (self.live)();
        let view = self.catalog.view();
        let holders = view
            .members()
            .filter(|member| member.holds_data())
            .filter_map(|member| member.node);
        let status = self.routes.members();
        let members: Vec<NodeId> = holders
            .filter(|node| !live.contains(node) || status.full.contains(node))
            .collect();
        let incomplete = view
            .ranges()
            .filter(|row| status.actual_voters(row.id, &row.voters).len() < view.replicas(row.replication));
        let ranges: Vec<_> = incomplete.map(|row| row.id).collect();
        // Leave the command unchanged if there is nothing to avoid. Do the same on a node without peers: its list of
        // live members is empty, although no member is down.
        if members.is_empty() && ranges.is_empty() || live.is_empty() {
            return command;
        }
        let command = Box::new(command);
        CatalogCommand::Avoiding {
            members,
            ranges,
            command,
        }
    }

    /// Waits until every live member knows the declaration. Gives up on a member whose lease expires, or that takes
    /// too long.
    pub async fn wait_for_members(&self, declared: DeclarationTarget) {
        let others = (self.live)();
        let limit = self.forward.timing().synced_response() + self.range_wait;
        let leases_expired = Instant::now() + READ_LEASE;
        let DeclarationTarget { index, topics } = &declared;
        let requests = others.into_iter().filter(|node| *node != self.node).map(|node| {
            let request = Request::Declaration(proto::DeclarationTarget {
                index: index.0,
                topics: topics.iter().map(|topic| topic.0).collect(),
            });
            async move {
                let member = self.forward.name_of(node);
                match self.forward.request(node, request, limit).await {
                    Ok(Part::Known(true)) => return,
                    Ok(_) => tracing::info!(member, ?index, "a member has not applied a declaration yet"),
                    Err(error) => tracing::info!(member, ?index, %error, "a member may lack a declaration"),
                }
                // This member has not confirmed the declaration, and may be cut off. It can keep serving reads with the
                // old permissions and topics until its read leases expire, so wait for that.
                sleep_until(leases_expired).await;
            }
        });
        let (_, known) = tokio::join!(join_all(requests), self.wait_until_applied(declared.clone()));
        if !known {
            tracing::info!(?index, "some partitions of a topic have no known leader yet");
        }
    }

    /// Makes this node confirm other members' declarations at once, so that they don't wait for its start. It must not
    /// serve clients before [`Self::finish_start`] has returned.
    pub fn begin_start(&self) {
        *self.promised.lock() = Some(LogIndex::default());
    }

    /// Waits until this node has applied the declarations that it has confirmed since [`Self::begin_start`]. They are
    /// committed, so any leader of the catalog ends the wait.
    pub async fn finish_start(&self) {
        let promised = self.promised.lock().take();
        self.catalog.wait_applied(promised.unwrap_or_default()).await;
    }

    /// Responds to another member's [`Self::wait_for_members`].
    pub(super) async fn confirm(&self, declared: DeclarationTarget) -> bool {
        if let Some(promised) = &mut *self.promised.lock() {
            *promised = declared.index.max(*promised);
            return true;
        }
        self.wait_until_applied(declared).await
    }

    /// Waits until this node has applied the declaration, and knows a leader for each partition of the declared topics.
    /// Returns `false` if that takes too long.
    async fn wait_until_applied(&self, declared: DeclarationTarget) -> bool {
        let DeclarationTarget { index, topics } = declared;
        let limit = self.forward.timing().synced_response();
        if timeout(limit, self.catalog.wait_applied(index)).await.is_err() {
            return false;
        }
        let known = async {
            let mut leaders = self.routes.changed();
            let mut versions = self.catalog.changed();
            loop {
                leaders.borrow_and_update();
                versions.borrow_and_update();
                if self.all_led(&topics) {
                    return true;
                }
                tokio::select! {
                    changed = leaders.changed() => if changed.is_err() { return false },
                    changed = versions.changed() => if changed.is_err() { return false },
                }
            }
        };
        timeout(self.range_wait, known).await.unwrap_or(false)
    }

    /// Whether each partition of the topics has a known leader. If this node is the leader, it must also be ready to
    /// serve requests. Dropped topics are skipped.
    fn all_led(&self, topics: &[TopicId]) -> bool {
        let table = self.routes.table();
        let state = self.catalog.view();
        let topics = topics.iter().filter_map(|id| state.topic_by_id(*id));
        let mut ranges = topics.flat_map(|topic| topic.partitions.iter());
        ranges.all(|range| {
            let leader = table.range(*range);
            leader.is_some_and(|leader| leader.serves_here || leader.node != self.node)
        })
    }
}
