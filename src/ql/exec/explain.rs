//! Adds hints to an error: the members that are missing for a majority, or the name that was probably meant.

use super::super::error::{Error, ErrorKind, Span};
use super::super::nearest::{MAX_CANDIDATES, nearest};
use super::ScriptRun;
use super::groups::group_name;
use super::permissions::StatementPermissions;
use auth::AccessTarget;
use auth::group_names::is_full_name;
use cluster::catalog::ObjectKind;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum time to list the consumer groups, in order to suggest a name for a misspelled group.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(1);

impl ScriptRun<'_> {
    /// Builds the error of the statement at `span`. Where it helps, adds the name that was probably meant, or the
    /// members that are missing for a majority.
    pub(super) async fn explained(&self, kind: ErrorKind, span: Span) -> Error {
        let suggestion = self.suggestion(&kind).await;
        let members = self.engine.broker.routes().members();
        let kind = match (kind, &members.no_majority) {
            (ErrorKind::NoLeader(_), Some(missing)) => ErrorKind::NoLeader(format!("there is no majority: {missing}")),
            (ErrorKind::OutcomeUnknown(why), Some(missing)) => ErrorKind::OutcomeUnknown(format!("{why}; {missing}")),
            (kind, _) => kind,
        };
        Error {
            suggestion,
            ..kind.at(span)
        }
    }

    /// For an error about a name that does not exist, the most similar name that the caller may see.
    async fn suggestion(&self, kind: &ErrorKind) -> Option<String> {
        let view = self.engine.broker.catalog().view();
        let permissions = self.pending_permissions(&view).ok()?;
        let (name, names) = match kind {
            ErrorKind::Unknown { kind, name } => (name.as_str(), names(*kind, &permissions)),
            // A user with the role `none` gets `NotGranted` even if the topic does not exist, so this error may also
            // mean a misspelled name.
            ErrorKind::NotGranted { table, .. } => (table.as_str(), names(ObjectKind::Topic, &permissions)),
            ErrorKind::NoSuchGroup(name) => {
                let groups = timeout(GROUPS_TIMEOUT, self.engine.groups.group_names(&permissions)).await;
                let id = group_name(name);
                let groups = groups.unwrap_or_default();
                let ending = format!(":{id}");
                if let Some(full) = groups
                    .iter()
                    .find(|other| is_full_name(other) && other.ends_with(&ending))
                {
                    return Some(full.clone());
                }
                (id, groups)
            }
            _ => return None,
        };
        nearest(name, names).filter(|meant| meant != name)
    }
}

/// The names of all objects of a kind that the caller may see. A topic is listed by its full name, and also by its
/// short name if it is in the selected database.
fn names(kind: ObjectKind, permissions: &StatementPermissions<'_>) -> Vec<String> {
    let state = permissions.state;
    match kind {
        ObjectKind::Listener | ObjectKind::Group => Vec::new(),
        ObjectKind::Namespace => {
            let seen = state
                .namespaces()
                .filter(|one| permissions.sees(AccessTarget::Namespace(one)));
            seen.map(|namespace| namespace.name.clone()).collect()
        }
        ObjectKind::Database => {
            let all = state.namespaces().flat_map(|namespace| state.databases(namespace.id));
            let seen = all.filter(|one| permissions.sees(AccessTarget::Database(one)));
            seen.map(|database| database.name.clone()).collect()
        }
        ObjectKind::Topic => {
            let seen = state.topics().filter(|one| permissions.sees(AccessTarget::Topic(one)));
            let names = seen.flat_map(|topic| {
                let own = permissions.is_selected(topic).then(|| topic.name.clone());
                own.into_iter().chain([topic.full_name()])
            });
            names.take(MAX_CANDIDATES).collect()
        }
        ObjectKind::User => {
            let seen = state.users().filter(|user| permissions.administers(user));
            seen.map(|user| user.name.clone()).collect()
        }
        ObjectKind::Replica => {
            let seen = state.members().filter(|_| permissions.sees(AccessTarget::Store));
            seen.filter_map(|member| member.name.clone()).collect()
        }
    }
}
