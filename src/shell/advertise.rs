//! `tessaridb advertise`: sets the address that a running node gives to Kafka clients.

use super::Shell;
use super::store::StoreError;
use cluster::catalog::identifier::Identifier;
use ql::Value;
use std::thread;
use std::time::{Duration, Instant};

/// The pause between two attempts to reach a node that is starting.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Shell {
    /// Waits for the node for at most `timeout`, and declares `address` as its `KAFKA AT`.
    ///
    /// # Errors
    /// The node is not ready in time, or refuses the statement.
    pub fn advertise(self, address: &str, timeout: Duration) -> Result<(), StoreError> {
        let deadline = Instant::now() + timeout;
        let info = loop {
            match self.contact().and_then(|()| self.info("INFO FOR NODE")) {
                Err(StoreError::NotAuthenticated(why)) => return Err(StoreError::NotAuthenticated(why)),
                Err(_) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                info => break info?,
            }
        };
        let node = info.field("node");
        let own = info
            .field("members")
            .items()
            .iter()
            .find(|row| row.field("node") == node);
        let member = match own.and_then(|row| row.field("name").as_str()) {
            Some(name) => format!("ALTER REPLICA {}", Identifier(name)),
            // Only a declared member has addresses. A single node does not use the one for other members.
            None => format!("DEFINE REPLICA single AT 'localhost:9180' NODE {node}"),
        };
        let statement = format!("{member} KAFKA AT {}", Value::from(address));
        self.ask(&statement).map(drop)
    }
}
