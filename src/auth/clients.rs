//! The recent traffic of each client of this member, on all ports.
//!
//! ```text
//!   connection --> ClientMeter --> its row in the ClientTable --> Auth::client_report --> INFO FOR CLIENTS
//! ```
//!
//! A client is a user with a client id, an IP address and a protocol. Its connections share one row, which outlives
//! them. Only the member with the connection counts a request, and not the member to which it forwards the request.

mod meter;
mod table;
#[cfg(test)]
mod tests;
mod window;

pub use meter::ClientMeter;
pub(crate) use table::ClientTable;
pub use table::MAX_CLIENTS;
pub use window::ClientRates;

use crate::{Auth, Surface};
use cluster::catalog::{CatalogState, Scope};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::net::IpAddr;
use storage::ids::UserId;
use table::ClientKey;
use tokio::time::Instant;

/// The longest name that is shown whole, in bytes. A quota can't name a longer client id either.
const MAX_NAME_BYTES: usize = 255;

/// Whose clients a report lists.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientFilter {
    /// Those of the users within a scope. Only the whole store includes anonymous clients and dropped users.
    Scope(Scope),
    /// Those of one user.
    User(UserId),
}

impl ClientFilter {
    fn includes(self, key: &ClientKey, view: &CatalogState) -> bool {
        match (self, &key.user) {
            (Self::Scope(Scope::Store), _) => true,
            (_, None) => false,
            (Self::User(wanted), Some((id, _))) => wanted == *id,
            (Self::Scope(scope), Some((id, name))) => view
                .user(name)
                .is_some_and(|user| user.id == *id && view.is_within(user.scope, scope)),
        }
    }
}

/// A request for a [`ClientReport`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ClientQuery {
    /// The clients that the caller may see.
    pub filter: ClientFilter,
    /// The maximum number of rows.
    pub limit: usize,
}

/// The clients of one member.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientReport {
    /// The busiest clients, in descending order.
    pub rows: Vec<ClientRow>,
    /// The number of clients, including those beyond the limit.
    pub total: u64,
    /// How many of all these were throttled.
    pub throttled: u64,
}

/// One client of one member. In all texts, U+FFFD replaces unprintable characters, and the end of a long text.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientRow {
    /// `None` for an anonymous client.
    pub user: Option<String>,
    /// Kafka's client id, or the name of a Redis connection.
    pub client_id: Option<String>,
    /// `None` if the row sums clients of several addresses.
    pub address: Option<IpAddr>,
    /// `kafka`, `redis` or `http`.
    pub protocol: String,
    /// The library's name and version, as the client has reported them.
    pub library: Option<String>,
    /// Whether the row sums the clients that were evicted from the table.
    pub is_sum: bool,
    /// The recent traffic.
    pub rates: ClientRates,
    /// The last of the errors in `rates`.
    pub last_error: Option<String>,
}

impl Auth {
    /// Lists the clients that have recently used this member.
    pub fn client_report(&self, query: ClientQuery) -> ClientReport {
        let view = self.view();
        let mut active = self.clients.active(Instant::now());
        active.retain(|(entry, _)| query.filter.includes(&entry.key, &view));
        active.sort_by_key(|(_, rates)| Reverse(rates.load()));
        let rows = active.iter().take(query.limit).map(|(entry, rates)| {
            let key = &entry.key;
            let state = entry.state.lock();
            ClientRow {
                user: key.user.as_ref().and_then(|(_, name)| printable(name)),
                client_id: key.client_id.as_deref().and_then(printable),
                address: key.address,
                protocol: match key.surface {
                    Surface::Resp => "redis".to_owned(),
                    other => other.to_string(),
                },
                library: printable(&state.library),
                is_sum: key.client_id.is_none(),
                rates: *rates,
                last_error: printable(&state.last_error).filter(|_| rates.errors > 0),
            }
        });
        ClientReport {
            rows: rows.collect(),
            total: active.len() as u64,
            throttled: active.iter().filter(|(_, rates)| rates.throttled_ms > 0).count() as u64,
        }
    }
}

/// The longest prefix of `text` with at most `bytes` bytes.
fn prefix(text: &str, bytes: usize) -> &str {
    let mut ends = (0..=bytes.min(text.len())).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}

/// Makes a client's text safe to show: it can't control a terminal, or reorder the text around it. `None` if empty.
fn printable(text: &str) -> Option<String> {
    let replace = |character: char| {
        if character.is_ascii_graphic() || character.escape_debug().len() == 1 {
            character
        } else {
            char::REPLACEMENT_CHARACTER
        }
    };
    let cut = (text.len() > MAX_NAME_BYTES).then_some(char::REPLACEMENT_CHARACTER);
    (!text.is_empty()).then(|| prefix(text, MAX_NAME_BYTES).chars().map(replace).chain(cut).collect())
}
