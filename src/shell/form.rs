//! `tessaridb form`: declares the members of a store, and waits until all have joined.

use super::Shell;
use super::remote::Formation;
use super::store::{ScriptTarget, StoreError};
use cluster::catalog::identifier::{Identifier, Quoted};
use ql::Value;
use std::thread;
use std::time::{Duration, Instant};
use terminal::errln;

/// The pause between two checks of the members' states.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Why the members have not all joined the store.
#[derive(Debug, PartialEq, Eq)]
enum NotFormed {
    /// The reason is transient, so the command keeps trying.
    Waiting(String),
    /// Retrying does not help: the operator must change the command line.
    Refused(String),
    /// The store has users, and the command has no valid credentials. Credentials are needed only to declare members.
    NotAuthenticated(String),
}

impl From<StoreError> for NotFormed {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NotAuthenticated(why) => Self::NotAuthenticated(why),
            // Retry after any other error. The node may still be starting. Declaring a member again is safe, even if
            // the outcome of the last attempt is unknown.
            other => Self::Waiting(other.to_string()),
        }
    }
}

impl Shell {
    /// Declares members, each given by its name and peer address. Then waits until all have joined or `timeout` has
    /// passed, and prints what it is waiting for. If all members had already joined before this call, the call succeeds
    /// even if the store is unhealthy now. Returns the final message.
    ///
    /// # Errors
    /// Why the store is not formed.
    pub fn form(self, members: &[(String, String)], timeout: Duration) -> Result<&'static str, String> {
        let deadline = Instant::now() + timeout;
        let mut printed = String::new();
        let mut has_declared = false;
        let failure = loop {
            let (why, is_authenticated) = match self.try_to_form(members, &mut has_declared) {
                Ok(()) => {
                    return Ok("the store is formed: all members have joined");
                }
                Err(NotFormed::Refused(why)) => break why,
                Err(NotFormed::NotAuthenticated(why)) => (why, false),
                Err(NotFormed::Waiting(why)) => (why, true),
            };
            match self.formation(members) {
                Formation::Formed if !has_declared => {
                    errln!("note: {why}");
                    return Ok("the store is formed: all members have joined before");
                }
                Formation::Undeclared if !is_authenticated => break why,
                _ if Instant::now() >= deadline => break why,
                _ => {}
            }
            if why != printed {
                errln!("waiting: {why}");
                printed = why;
            }
            thread::sleep(POLL_INTERVAL);
        };
        Err(failure)
    }

    /// Asks the node at `--at` whether the members have joined. If that node is down or gives no definite response,
    /// asks each member's host in turn, on the same port as in `--at`.
    fn formation(&self, members: &[(String, String)]) -> Formation {
        let ScriptTarget::Remote(remote) = &self.store else {
            return Formation::Unknown;
        };
        let mut others = members.iter().filter_map(|(_, at)| {
            let host = at.rsplit_once(':')?.0;
            let port = remote.address().rsplit_once(':')?.1;
            Some(format!("{host}:{port}")).filter(|other| other != remote.address())
        });
        let first = remote.formation(remote.address(), members);
        if first == Formation::Unknown && others.any(|other| remote.formation(&other, members) == Formation::Formed) {
            return Formation::Formed;
        }
        first
    }

    /// Declares the missing members, and checks whether all have joined. Sets `has_declared` if a member was missing.
    fn try_to_form(&self, members: &[(String, String)], has_declared: &mut bool) -> Result<(), NotFormed> {
        self.contact()?;
        // If credentials were given, check that the store has users. A store without users accepts any password, so the
        // operator would not notice that it is open.
        let has_user = matches!(&self.store, ScriptTarget::Remote(remote) if remote.user().is_some());
        if has_user && self.info("INFO FOR USERS")?.items().is_empty() {
            let why = "the node at --at has no users, so the store would be open. Start it with TESSARIDB_INITIAL_USER";
            return Err(NotFormed::Refused(why.to_owned()));
        }
        let node = self.info("INFO FOR NODE")?;
        let rows = node.field("members").items();
        for (name, at) in members.iter().filter(|(name, _)| row(rows, name).is_none()) {
            *has_declared = true;
            let at = Value::from(at.as_str());
            self.ask(&format!("DEFINE REPLICA IF NOT EXISTS {} AT {at}", Identifier(name)))?;
        }
        check_joined(members, rows)
    }
}

fn row<'r>(rows: &'r [Value], name: &str) -> Option<&'r Value> {
    rows.iter().find(|row| row.field("name").as_str() == Some(name))
}

/// Compares the wanted members with the rows of `INFO FOR NODE`.
fn check_joined(members: &[(String, String)], rows: &[Value]) -> Result<(), NotFormed> {
    let mut pending = Vec::new();
    for (name, at) in members {
        let row = row(rows, name).ok_or_else(|| NotFormed::Waiting("the members are being declared".to_owned()))?;
        let text = |field| row.field(field).as_str().unwrap_or_default();
        if text("at") != at {
            return Err(NotFormed::Refused(format!(
                "{name} is declared at {}; to change that, run ALTER REPLICA {} AT {}",
                text("at"),
                Identifier(name),
                Quoted(at)
            )));
        }
        match (text("state"), text("why")) {
            ("voting" | "following", "") => {}
            (state, "") => pending.push(format!("{name} is {state}")),
            (state, why) => pending.push(format!("{name} is {state} ({why})")),
        }
    }
    if rows.iter().any(|row| row.field("name").as_str().is_none()) {
        pending.push("the node at --at is not among the members yet".to_owned());
    }
    if pending.is_empty() {
        Ok(())
    } else {
        Err(NotFormed::Waiting(pending.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn a_store_is_formed_when_all_members_have_joined_at_their_addresses() {
        let check = |rows| check_joined(&[("a".into(), "a:1".into())], ql::parse_literal(rows).unwrap().items());
        assert_eq!(check("[{ name: 'a', at: 'a:1', state: 'voting' }]"), Ok(()));
        assert_eq!(
            check("[{ name: 'a', at: 'a:1', state: 'joining', why: 'no response' }]"),
            Err(NotFormed::Waiting("a is joining (no response)".into()))
        );
        assert!(check("[{ name: 'a', at: 'a:1', state: 'voting', why: 'the node is starting' }]").is_err());
        let elsewhere = check("[{ name: 'a', at: 'b:1', state: 'voting' }]");
        assert_matches!(elsewhere, Err(NotFormed::Refused(_)));
        assert!(check("[{ state: 'voting' }, { name: 'a', at: 'a:1', state: 'voting' }]").is_err());
    }
}
