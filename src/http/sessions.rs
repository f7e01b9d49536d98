//! Makes a session valid at every member, so that a load balancer need not send a client to the same one.
//!
//! A session stays in the memory of the member that opened it. Its token ends with that member's broker id. Any other
//! member asks it on each request, so a session that has ended is refused everywhere at once.

use auth::{Auth, Principal, TOKEN_LENGTH};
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

/// The session may or may not exist.
#[derive(Debug, thiserror::Error)]
#[error("the member that opened this session does not respond")]
pub(super) struct IssuerUnreachable;

/// The user of a session, if the session exists. Ends it if `ends` is set. Waits for at most `Timing::response`.
pub(super) async fn find(
    auth: &Auth,
    members: Option<&MemberSessions>,
    token: &str,
    ends: bool,
) -> Result<Option<Principal>, IssuerUnreachable> {
    let (secret, issuer) = token.split_once('.').unwrap_or((token, ""));
    let local = find_local(auth, secret, ends);
    let (None, Some(members), Ok(issuer), TOKEN_LENGTH) = (&local, members, issuer.parse(), secret.len()) else {
        return Ok(local);
    };
    let secret = secret.to_owned();
    let query = SessionQuery { secret, ends };
    let report = members.reports.ask(BrokerId(issuer), REPORT_KIND, &query).await;
    let user: Option<SessionUser> = report.unwrap_or(Ok(None)).map_err(|_| IssuerUnreachable)?;
    Ok(user.map(|user| Principal {
        name: user.name.into(),
        id: user.id,
        credential: user.credential,
    }))
}

fn find_local(auth: &Auth, secret: &str, ends: bool) -> Option<Principal> {
    let user = auth.session(secret);
    if ends {
        auth.end_session(secret);
    }
    user
}
