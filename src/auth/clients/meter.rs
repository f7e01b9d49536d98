//! Counts the traffic of one connection in the row of its client.
//!
//! A meter remembers its row. While the client keeps its identity, counting allocates nothing, and takes no lock that
//! other clients use.

use super::table::{ClientEntry, ClientKey};
use super::window::Traffic;
use super::{MAX_NAME_BYTES, prefix};
use crate::{Auth, Origin, Subject};
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After this many requests, a handshake is counted under the identity that the client has so far.
const MAX_HANDSHAKE_REQUESTS: u64 = 8;
/// How much is kept of a library's name and of an error.
const MAX_TEXT_BYTES: usize = 100;

/// Counts the traffic of a connection, or of an HTTP request. The default meter counts nothing.
#[derive(Default)]
pub struct ClientMeter(Option<Mutex<MeterState>>);

struct MeterState {
    auth: Arc<Auth>,
    origin: Origin,
    subject: Subject,
    client_id: Arc<str>,
    library: String,
    /// The client's row, once it was looked up.
    entry: Option<Arc<ClientEntry>>,
    /// Traffic that is not in a row yet.
    pending: Traffic,
    is_in_handshake: bool,
}

impl ClientMeter {
    /// Creates the meter of a client that is still anonymous.
    pub fn new(auth: Arc<Auth>, origin: Origin) -> Self {
        Self(Some(Mutex::new(MeterState {
            auth,
            origin,
            subject: Subject::Anonymous,
            client_id: Arc::default(),
            library: String::new(),
            entry: None,
            pending: Traffic::default(),
            is_in_handshake: false,
        })))
    }

    fn update(&self, change: impl FnOnce(&mut MeterState)) {
        if let Some(state) = &self.0 {
            change(&mut state.lock());
        }
    }

    /// Counts further traffic under this user.
    pub fn set_subject(&self, subject: &Subject) {
        self.update(|state| {
            if state.subject != *subject {
                state.subject = subject.clone();
                state.entry = None;
            }
        });
    }

    /// Counts further traffic under this client id.
    pub fn set_client_id(&self, id: &str) {
        // Keep one more character than is shown, so that a report can tell that the id was cut.
        let id = prefix(id, MAX_NAME_BYTES + size_of::<char>());
        self.update(|state| {
            if *state.client_id != *id {
                state.client_id = id.into();
                state.entry = None;
            }
        });
    }

    /// Sets the library's name and version. Either may be empty.
    pub fn set_library(&self, name: &str, version: &str) {
        let library = [name, version].map(|text| prefix(text, MAX_TEXT_BYTES)).join(" ");
        self.update(|state| {
            state.library = prefix(library.trim(), MAX_TEXT_BYTES).to_owned();
            state.entry = None;
        });
    }

    /// Counts a request. A handshake, in which the client has yet to say who it is, is counted when it ends. Otherwise
    /// each client would also have an anonymous row.
    pub fn count_request(&self, bytes: usize, is_handshake: bool) {
        self.update(|state| {
            state.pending.requests += 1;
            state.pending.received += bytes as u64;
            state.is_in_handshake = is_handshake && state.pending.requests <= MAX_HANDSHAKE_REQUESTS;
            if !state.is_in_handshake {
                state.flush(None);
            }
        });
    }

    /// Counts further bytes of the last request.
    pub fn count_received(&self, bytes: usize) {
        self.update(|state| {
            state.pending.received += bytes as u64;
            state.flush(None);
        });
    }

    /// Counts the bytes of responses.
    pub fn count_sent(&self, bytes: usize) {
        self.update(|state| {
            state.pending.sent += bytes as u64;
            if !state.is_in_handshake {
                state.flush(None);
            }
        });
    }

    /// Counts a request that has failed, wholly or in part.
    pub fn count_error(&self, error: &str) {
        self.update(|state| {
            state.pending.errors += 1;
            state.flush(Some(error));
        });
    }

    /// Counts a delay that a quota imposes from now on.
    pub fn count_throttle(&self, delay: Duration) {
        if !delay.is_zero() {
            self.update(|state| {
                state.pending.throttled_ms = delay.as_millis() as u64;
                state.flush(None);
            });
        }
    }
}

impl MeterState {
    fn flush(&mut self, error: Option<&str>) {
        self.is_in_handshake = false;
        let now_ms = self.auth.clients.millis(Instant::now());
        // This repeats only if the entry was evicted since its lookup.
        loop {
            let entry = self.entry.take().unwrap_or_else(|| self.look_up(now_ms));
            let mut state = entry.state.lock();
            if state.is_evicted {
                continue;
            }
            state.window.advance(now_ms);
            state.window.add(std::mem::take(&mut self.pending));
            if let Some(error) = error {
                prefix(error, MAX_TEXT_BYTES).clone_into(&mut state.last_error);
            }
            drop(state);
            self.entry = Some(entry);
            return;
        }
    }

    fn look_up(&self, now_ms: u64) -> Arc<ClientEntry> {
        let key = ClientKey {
            user: match &self.subject {
                Subject::User(user) => Some((user.id, user.name.clone())),
                Subject::Anonymous | Subject::LocalShell => None,
            },
            surface: self.origin.surface,
            address: self.origin.remote.map(|remote| remote.ip().to_canonical()),
            client_id: Some(self.client_id.clone()),
        };
        let entry = self.auth.clients.entry(key, self.auth.account(&self.subject), now_ms);
        if !self.library.is_empty() {
            entry.state.lock().library.clone_from(&self.library);
        }
        entry
    }
}

impl Drop for MeterState {
    fn drop(&mut self) {
        if self.is_in_handshake {
            self.flush(None);
        }
    }
}

impl fmt::Debug for ClientMeter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientMeter")
    }
}
