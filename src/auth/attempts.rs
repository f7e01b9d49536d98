//! Counts wrong passwords, and remembers where users have authenticated from.
//!
//! A user has a separate counter for each address that it has authenticated from, and one shared counter for all other
//! addresses. An attacker's guesses from elsewhere therefore don't lock out the real client. A successful
//! authentication from a known address resets only that address's counter, so it gives the attacker no further tries.

use super::authentication::{AuthenticationError, WallClock};
use super::queue::AuthClient;
use super::recent_clients::RecentClients;
use super::throttle::{self, UnrecordedFailures};
use cluster::catalog::{Catalog, CatalogCommand, Guess, KnownClient, WrongPasswords};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::time::Duration;
use storage::tasks;

/// How long an authentication waits for the catalog to record a failed attempt (a wrong password). Until the catalog
/// has recorded the attempt, this node counts it in memory.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

const DAY_MS: i64 = 24 * 60 * 60 * 1000;
/// How long an address is remembered as one that a user has authenticated from. The time is long because a client may
/// stay connected for weeks without authenticating again.
const KNOWN_LIFETIME_MS: i64 = 90 * DAY_MS;

/// Selects which of a user name's counters of wrong passwords applies to an authentication attempt.
#[derive(Clone, Copy, Debug)]
pub(super) enum Count {
    /// One counter for the user name, shared by all addresses from which the user has not authenticated before.
    Name,
    /// The user name's counter for this address alone. It applies if the user has authenticated from the address
    /// before.
    Address(IpAddr),
}

impl Count {
    fn key(self, client: &AuthClient) -> String {
        match self {
            Self::Name => format!(" {}", client.name),
            Self::Address(address) => format!("{address} {}", client.name),
        }
    }
}

pub(super) struct Attempts {
    catalog: Catalog,
    clock: WallClock,
    /// The clients that have recently authenticated on this node. This lets the node recognise a client that the
    /// catalog has not recorded yet, for example because the catalog has no quorum.
    recent: Mutex<RecentClients>,
    unrecorded: Mutex<UnrecordedFailures>,
}

impl Attempts {
    pub fn new(catalog: Catalog, clock: WallClock) -> Self {
        Self {
            catalog,
            clock,
            recent: Mutex::default(),
            unrecorded: Mutex::default(),
        }
    }

    fn recorded(&self, client: &AuthClient) -> Option<KnownClient> {
        self.catalog.view().known_client(&client.name, client.address?)
    }

    /// Whether the client has authenticated before, on any member.
    pub fn is_known(&self, client: &AuthClient) -> bool {
        let now_ms = (self.clock)();
        let is_recent = |known: KnownClient| now_ms.saturating_sub(known.authenticated_ms) < KNOWN_LIFETIME_MS;
        self.recorded(client).is_some_and(is_recent) || self.recent.lock().has(client, now_ms)
    }

    /// The wrong passwords that the catalog has recorded for `client`. `count` selects the counter: either the one for
    /// the user name, or the one for the user name at the client's address.
    fn recorded_failures(&self, client: &AuthClient, count: Count) -> Option<WrongPasswords> {
        match count {
            Count::Address(_) => self.recorded(client)?.wrong,
            Count::Name => self.catalog.view().wrong_passwords(&client.name),
        }
    }

    /// Decides whether the client may try a password now. Returns the counter that a wrong password would add to, or
    /// `Throttled` if the client must wait because of earlier wrong passwords.
    pub fn admit(&self, client: &AuthClient) -> Result<Count, AuthenticationError> {
        let count = client
            .address
            .filter(|_| self.is_known(client))
            .map_or(Count::Name, Count::Address);
        // Add up the failures that only this node knows (`unrecorded`) and those in the catalog. Hold the lock during
        // both reads. Otherwise a failure that moves to the catalog between the reads could be missed.
        let wrong = self
            .unrecorded
            .lock()
            .with(&count.key(client), self.recorded_failures(client, count));
        match wrong.and_then(|wrong| throttle::wait(wrong, (self.clock)())) {
            Some(wait) => Err(AuthenticationError::Throttled { wait }),
            None => Ok(count),
        }
    }

    /// Counts a wrong password on this node. Returns false if this same password is already counted. If the result is
    /// true, call [`Self::record_failure`] next.
    pub fn note_failure(&self, client: &AuthClient, count: Count, guess: Guess) -> bool {
        let is_recorded = self
            .recorded_failures(client, count)
            .is_some_and(|wrong| wrong.includes(guess));
        !is_recorded && self.unrecorded.lock().add(&count.key(client), guess, (self.clock)())
    }

    /// Records a wrong password in the catalog, so that all members count it.
    pub async fn record_failure(&self, client: &AuthClient, count: Count, guess: Guess) {
        let name = client.name.to_string();
        let now_ms = (self.clock)();
        let command = match count {
            Count::Name => CatalogCommand::CountWrongPassword { guess, name, now_ms },
            Count::Address(address) => CatalogCommand::CountWrongPasswordFrom {
                guess,
                name,
                address,
                now_ms,
            },
        };
        let failure = "a wrong password is counted on this node only";
        if propose(self.catalog.clone(), command, failure).await {
            self.unrecorded.lock().recorded(&count.key(client), guess);
        }
    }

    /// Records a successful authentication: resets the client's counter of wrong passwords, and remembers that the user
    /// has authenticated from this address.
    pub async fn record_success(&self, client: &AuthClient, count: Count) {
        let name = client.name.to_string();
        let now_ms = (self.clock)();
        self.unrecorded.lock().forget(&count.key(client));
        let is_first_for_a_while = self.recent.lock().add(client.clone(), now_ms);
        if matches!(count, Count::Name) && self.catalog.view().wrong_passwords(&name).is_some() {
            let command = CatalogCommand::ForgetWrongPasswords { name: name.clone() };
            let failure = "the count of wrong passwords was not reset";
            propose(self.catalog.clone(), command, failure).await;
        }
        let (Some(address), recorded) = (client.address, self.recorded(client)) else {
            return;
        };
        let command = CatalogCommand::RecordAuthentication { name, address, now_ms };
        let record = propose(
            self.catalog.clone(),
            command,
            "a successful authentication is recorded on this node only",
        );
        if recorded.is_some_and(|known| known.wrong.is_some()) {
            record.await;
        } else if is_first_for_a_while
            && recorded.is_none_or(|known| now_ms.saturating_sub(known.authenticated_ms) > DAY_MS)
        {
            tasks::spawn("record-authentication", record);
        }
    }
}

/// Proposes a command to the catalog. Returns false and logs `failure` if the command fails or times out.
async fn propose(catalog: Catalog, command: CatalogCommand, failure: &'static str) -> bool {
    let error = match tokio::time::timeout(RECORD_TIMEOUT, catalog.propose(command)).await {
        Ok(Ok(_)) => return true,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no response in time".to_owned(),
    };
    tracing::warn!(error, "{failure}");
    false
}
