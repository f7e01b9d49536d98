//! Makes a session valid at every member, so that a load balancer need not send a client to the same one.
//!
//! A session stays in the memory of the member that opened it. Its token ends with that member's broker id. Any other
//! member asks it on each request, so a session that has ended is refused everywhere at once.

use auth::{Auth, Principal};
use ql::exec::Reports;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use storage::ids::{BrokerId, UserId};
use zeroize::Zeroizing;

const REPORT_KIND: &str = "session";

/// The other members' sessions.
#[derive(Clone)]
pub struct MemberSessions {
    reports: Arc<Reports>,
    own: BrokerId,
}

#[derive(Serialize, Deserialize)]
struct SessionQuery {
    secret: String,
    /// Whether to end the session.
    ends: bool,
}

#[derive(Serialize, Deserialize)]
struct SessionUser {
    name: String,
    id: UserId,
    credential: u64,
}

impl MemberSessions {
    /// Also lets the other members ask for the sessions of `auth`. `own` is this member's broker id.
    pub fn start(reports: Arc<Reports>, auth: Arc<Auth>, own: BrokerId) -> Self {
        reports.register(REPORT_KIND, move |query: SessionQuery| {
            let user = find_local(&auth, &query.secret, query.ends).map(|user| SessionUser {
                name: user.name.to_string(),
                id: user.id,
                credential: user.credential,
            });
            std::future::ready(user)
        });
        Self { reports, own }
    }
}

/// The token for a session of this member.
pub(super) fn token(members: Option<&MemberSessions>, secret: &str) -> Zeroizing<String> {
    Zeroizing::new(members.map_or_else(|| secret.to_owned(), |members| format!("{secret}.{}", members.own.0)))
}

/// The user of a session, which ends if `ends` is set. `None` also if the member that has it does not respond in time.
pub(super) async fn find(auth: &Auth, members: Option<&MemberSessions>, token: &str, ends: bool) -> Option<Principal> {
    let (secret, issuer) = token.split_once('.').unwrap_or((token, ""));
    if let Some(user) = find_local(auth, secret, ends) {
        return Some(user);
    }
    if secret.len() != auth::TOKEN_LENGTH {
        return None;
    }
    let issuer = BrokerId(issuer.parse().ok()?);
    let secret = secret.to_owned();
    let query = SessionQuery { secret, ends };
    let report = members?.reports.ask(issuer, REPORT_KIND, &query).await;
    let SessionUser { name, id, credential } = report.flatten()?;
    let name = name.into();
    Some(Principal { name, id, credential })
}

fn find_local(auth: &Auth, secret: &str, ends: bool) -> Option<Principal> {
    let user = auth.session(secret);
    if ends {
        auth.end_session(secret);
    }
    user
}
