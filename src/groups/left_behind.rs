//! Keeps a consumer from silently leaving its offsets behind.
//!
//! In a store without users, `billing` means the group of the store or of the default database. Once its application
//! gets a user of one database, the same id means a group without offsets, which would skip or repeat records. But the
//! new group may also belong to another application. So its first consumer is refused, and an operator decides.

use super::coordinator::Coordinator;
use super::placement::{GroupAddress, reader_name};
use super::results::GroupError;
use auth::group_names::{full_name, is_full_name};
use cluster::catalog::Scope;
use cluster::catalog::identifier::Quoted;
use storage::ids::TopicId;

/// A group that has no offsets in a topic, and an earlier group of the same id that has some. Both are full names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the group {new} has no offsets where {old} has some; stop its consumers, and continue with COPY GROUP {} TO {}, \
     or begin elsewhere with RESET NEW GROUP",
    Quoted(old),
    Quoted(new)
)]
pub struct LeftBehind {
    old: String,
    new: String,
}

impl Coordinator {
    /// Looks for a group that clients without a user have used under the id of `address`, with offsets in one of
    /// `topics`. The group of `address` must have none there. A full name is never mistaken, so it finds nothing.
    ///
    /// # Errors
    /// The other group's coordinator is being elected. One without a majority is passed over, since it may never return.
    pub async fn left_behind(
        &self,
        address: &GroupAddress,
        topics: &[TopicId],
    ) -> Result<Option<LeftBehind>, GroupError> {
        if topics.is_empty() || is_full_name(&address.name) {
            return Ok(None);
        }
        let view = self.topics();
        let default = view.names.default_database(&view.state).map(Scope::Database);
        for scope in default.into_iter().chain([Scope::Store]) {
            if scope == address.group_scope || !self.placement.can_be_coordinated(scope) {
                continue;
            }
            let store = &self.broker.committed_offsets;
            let mut read = store
                .anonymous_topics(scope.key(), &reader_name(&address.group))
                .await?;
            let queues = view.state.share_queues(scope, &address.group);
            read.extend(
                queues
                    .filter(|queue| queue.account.user.is_none())
                    .map(|queue| queue.topic),
            );
            if topics.iter().any(|topic| read.contains(topic)) {
                let [old, new] =
                    [scope, address.group_scope].map(|scope| full_name(&view.state, scope, &address.group));
                return Ok(Some(LeftBehind { old, new }));
            }
        }
        Ok(None)
    }
}
