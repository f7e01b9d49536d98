//! Authentication, sessions, access control and quotas for every port.
//!
//! ```text
//!   name, password --> Auth::authenticate --> Principal     once per connection (or per request, over HTTP)
//!   Subject, view  --> permissions        --> Permissions   per request: permissions are those of the view
//!   Permissions::may(action, on)          --> bool
//! ```
//!
//! A store without users is open: every client may do everything. The first user closes it for all clients, open
//! connections included. So no caller keeps [`Permissions`] from one request to the next.

mod access;
mod attempts;
mod audit;
mod authentication;
mod certificates;
mod clients;
pub mod group_names;
mod hasher;
mod largest;
mod password;
mod principal;
mod queue;
mod quotas;
mod recent_clients;
mod sessions;
mod throttle;
pub mod topic_names;
mod verified;

pub use access::{AccessTarget, Action, NotAuthenticated, Permissions, permissions_of};
pub use audit::{Audit, AuditEntry, AuditLogFull, check_audit_capacity, is_audited_change};
pub use authentication::{Auth, AuthConfig, AuthenticationError, FirstUserError, WallClock};
pub use clients::{ClientFilter, ClientMeter, ClientQuery, ClientRates, ClientReport, ClientRow, MAX_CLIENTS};
pub use password::{HashError, InvalidHash, MAX_PASSWORD, parse_hash};
pub use principal::{Caller, Origin, Principal, Subject, Surface};
pub use quotas::{ANONYMOUS, AboveQuota, QuotaClient, Quotas};
pub use sessions::{LoginSession, SESSION_LIFETIME, TOKEN_LENGTH};

#[cfg(test)]
mod tests;
