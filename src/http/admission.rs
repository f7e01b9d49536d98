//! Keeps connections of the HTTP port available for health checks, metrics and the store's owners.
//!
//! At its connection limit, the port makes room for a new connection by evicting one that is not running a script. To
//! ensure that such a connection exists, scripts may use at most two thirds of the connection limit.
//!
//! Eviction also works when one client address reaches its own connection limit. That limit is higher than the limit on
//! scripts, so at least one of the address's connections runs no script.
//!
//! Each database may use only a share of the limit on running scripts.

use super::server::HttpClient;
use super::{HttpContext, response};
use auth::{AccessTarget, Action, Caller, Subject, permissions_of};
use axum::response::Response;
use connections::{EvictionGuard, PortLimits, SharePermit, SharedLimit};
use ql::Code;

/// Limits the number of scripts that run at the same time.
#[derive(Clone)]
pub(super) struct ScriptSlots(SharedLimit);

/// The permit to run one script. It is held from the arrival of the whole request until the response is written.
pub(super) struct ScriptSlot {
    _permit: Option<SharePermit>,
    _connection: EvictionGuard,
}

impl ScriptSlots {
    pub fn new(limits: &PortLimits) -> Self {
        Self(SharedLimit::new((limits.connections * 2 / 3).max(1)))
    }
}

/// Takes a slot for a script, or returns `None` if the script must not run. An owner of the store may exceed the limit,
/// so that an overload can still be fixed.
pub(super) fn admit(shared: &HttpContext, client: &HttpClient, caller: &Caller) -> Option<ScriptSlot> {
    let is_owner = || {
        matches!(caller.subject, Subject::User(_))
            && permissions_of(&shared.auth.view(), &caller.subject)
                .is_ok_and(|permissions| permissions.may(Action::Administer, AccessTarget::Store))
    };
    let permit = shared.script_slots.0.try_take(shared.auth.account(&caller.subject), 1);
    if permit.is_none() && !is_owner() {
        return None;
    }
    Some(ScriptSlot {
        _permit: permit,
        _connection: client.activity.prevent_eviction()?,
    })
}

/// The response to a script that is refused because too many scripts are running.
pub(super) fn refusal() -> Response {
    let message = "too many scripts are running; try again later, or raise --max-http-connections";
    response::refusal(Code::Unavailable, message)
}
