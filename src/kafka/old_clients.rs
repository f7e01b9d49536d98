//! Names the clients that are refused because they are from before Kafka 0.11.

use connections::RepeatFilter;
use connections::rate_limited_log::RateLimitedLog;
use kafka_protocol::messages::ApiKey;
use std::net::SocketAddr;

/// How many characters of a client's id are logged.
pub(crate) const MAX_ID_CHARS: usize = 100;

/// Logs each client once, and at most one a second. Refused clients keep retrying, so each gets its turn.
#[derive(Default)]
pub(crate) struct OldClientLog {
    named: RepeatFilter<4096>,
    log: RateLimitedLog,
}

impl OldClientLog {
    /// Notes a request whose version is too old.
    pub fn refused(&self, client_id: &[u8], remote: SocketAddr, key: ApiKey, version: i16) {
        let client = (client_id, remote.ip());
        if !self.named.is_new(client) {
            return;
        }
        let mut is_logged = false;
        self.log.log_limited(|_| {
            let id: String = String::from_utf8_lossy(client_id).chars().take(MAX_ID_CHARS).collect();
            tracing::warn!(
                %remote,
                "client {id:?} sent {key:?} version {version}, which is too old. As in Kafka 4, clients from before \
                 Kafka 0.11 are refused. Upgrade the client, or raise the protocol version in its settings"
            );
            is_logged = true;
        });
        if !is_logged {
            self.named.forget(client);
        }
    }
}
