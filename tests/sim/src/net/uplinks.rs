//! A node's limited bandwidth for sending. It receives at full speed.
//!
//! As with TCP, the connections that have data share the bandwidth. So a small message overtakes the backlog of other
//! connections, and waits only in the short queue of the link itself.

use cluster::peer::Class;
use std::collections::BTreeMap;
use storage::ids::NodeId;

/// The milliseconds that a packet waits in the queue of a busy link.
const QUEUE_MS: u64 = 200;

/// The calling node, the called node and the class of a connection.
pub type Connection = (NodeId, NodeId, Class);

pub struct Uplink {
    /// Bytes per millisecond.
    rate: u64,
    /// For each connection with a backlog, when that will have left, in microseconds.
    busy_until: BTreeMap<Connection, u64>,
}

impl Uplink {
    pub fn new(rate: u64) -> Self {
        let busy_until = BTreeMap::new();
        Self { rate, busy_until }
    }

    /// When the last of these bytes has left, in milliseconds.
    pub fn transmit(&mut self, now: u64, connection: Connection, bytes: usize) -> u64 {
        self.busy_until.retain(|_, until| *until > 1000 * now);
        let queue = if self.busy_until.is_empty() { 0 } else { QUEUE_MS };
        let from = self.busy_until.remove(&connection).unwrap_or(1000 * now);
        let sharing = self.busy_until.len() as u64 + 1;
        let until = from + 1000 * bytes as u64 * sharing / self.rate;
        self.busy_until.insert(connection, until);
        until / 1000 + queue
    }
}
