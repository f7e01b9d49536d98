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

/// A group that has no offsets, and an earlier group of the same id that has some. Both are full names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the group {new} has no offsets, but {old} has some; stop its consumers, and continue with COPY GROUP {} TO {}, \
     or begin elsewhere with RESET NEW GROUP",
    Quoted(old),
    Quoted(new)
)]
pub struct LeftBehind {
    old: String,
    new: String,
}

impl Coordinator {
    /// Looks for a group that the id of `address` has meant earlier, with offsets in a topic of the present scope. The
    /// group of `address` must have no offsets at all. A full name is never mistaken, so it finds nothing.
    ///
    /// # Errors
    /// The other group's coordinator is being elected. One without a majority is passed over: it may never return.
    pub async fn left_behind(&self, address: &GroupAddress) -> Result<Option<LeftBehind>, GroupError> {
        if is_full_name(&address.name) {
            return Ok(None);
        }
        let view = self.topics();
        let default = view.names.default_database(&view.state).map(Scope::Database);
        for scope in default.into_iter().chain([Scope::Store]) {
            if scope == address.group_scope || !self.placement.can_be_coordinated(scope) {
                continue;
            }
            // If the store's groups could not keep their scope, the database of plain names has moved them all.
            let of_any_user = view.names.plain_database().is_some() && default == Some(address.group_scope);
            let (store, reader) = (&self.broker.committed_offsets, reader_name(&address.group));
            let read = store.topics_read(scope.key(), &reader, of_any_user).await?;
            let queues = view.state.share_queues(scope, &address.group);
            let queues = queues.filter(|queue| of_any_user || queue.account.user.is_none());
            let ids = read.into_iter().chain(queues.map(|queue| queue.topic));
            let mut topics = ids.filter_map(|id| view.state.topic_by_id(id));
            if topics.any(|topic| view.names.is_in_group_scope(&view.state, address.group_scope, topic)) {
                let [old, new] =
                    [scope, address.group_scope].map(|scope| full_name(&view.state, scope, &address.group));
                return Ok(Some(LeftBehind { old, new }));
            }
        }
        Ok(None)
    }
}
