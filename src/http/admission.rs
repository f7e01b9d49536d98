//! Keeps room on the port for health checks, metrics and the store's owners.
//!
//! At its limit, the port evicts a connection that runs no script. Scripts may take only two thirds of the connections,
//! which is less than the share of one address. So a new connection finds room, wherever it comes from.

use super::server::HttpClient;
use super::{HttpContext, response};
use auth::{AccessTarget, Action, Caller, Subject, access_rights};
use axum::response::Response;
use connections::{EvictionGuard, PortLimits};
use ql::Code;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The scripts that may still start.
#[derive(Clone)]
pub(super) struct ScriptSlots(Arc<Semaphore>);

/// A script holds this from the end of its request until its response is written.
pub(super) struct ScriptSlot {
    _permit: Option<OwnedSemaphorePermit>,
    _connection: EvictionGuard,
}

impl ScriptSlots {
    pub fn new(limits: &PortLimits) -> Self {
        Self(Arc::new(Semaphore::new((limits.connections * 2 / 3).max(1))))
    }
}

/// Returns `None` if the script must not run. An owner of the store may exceed the limit, to deal with its cause.
pub(super) fn admit(shared: &HttpContext, client: &HttpClient, caller: &Caller) -> Option<ScriptSlot> {
    let is_owner = || {
        matches!(caller.subject, Subject::User(_))
            && access_rights(&shared.auth.view(), &caller.subject)
                .is_ok_and(|rights| rights.may(Action::Administer, AccessTarget::Store))
    };
    let permit = shared.script_slots.0.clone().try_acquire_owned().ok();
    if permit.is_none() && !is_owner() {
        return None;
    }
    Some(ScriptSlot {
        _permit: permit,
        _connection: client.activity.prevent_eviction()?,
    })
}

/// The response to a script that was not admitted.
pub(super) fn refusal() -> Response {
    let message = "too many scripts are running; try again later, or raise --max-http-connections";
    response::refusal(Code::Unavailable, message)
}
