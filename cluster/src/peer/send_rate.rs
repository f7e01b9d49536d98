//! Measures how fast this node can send to other members.

use super::probe::send_probe;
use super::{Class, Peers};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::time::{Instant, sleep, timeout};

/// The padding of the probe. It is large enough that its time depends more on the bandwidth than on the round trip.
static PADDING: [u8; 256 << 10] = [0; _];
/// A probe that takes longer counts as if it had taken this long.
const PROBE_LIMIT: Duration = Duration::from_secs(2);
/// A measurement ends this long after its target has responded. If the probe was slow only because a member was paused,
/// commits catch up in this time.
const SETTLE_TIME: Duration = Duration::from_secs(1);

impl Peers {
    /// Sends a large probe to `node`, and returns this node's bandwidth in bytes per second. That is the rate of the
    /// probe or, if it is higher, of all calls to other members together, since they share the link with the probe.
    /// `None` if `node` does not respond.
    pub(crate) async fn measure_send_rate(self, node: NodeId) -> Option<u64> {
        let per_second = |bytes: u64, began: Instant| bytes * 1_000_000 / began.elapsed().as_micros().max(1) as u64;
        let (began, sent_before) = (Instant::now(), self.sent_bytes().load(Relaxed));
        let probe = send_probe(self.channel(node, Class::Bulk).ok()?, &PADDING);
        let response = timeout(PROBE_LIMIT, probe).await;
        let probe_rate = per_second(PADDING.len() as u64, began);
        match response {
            Ok(response) => response.ok()?,
            Err(_) => {
                let small = send_probe(self.channel(node, Class::Urgent).ok()?, &[]);
                timeout(self.timing().response(), small).await.ok()?.ok()?
            }
        };
        sleep(SETTLE_TIME).await;
        let sent = self.sent_bytes().load(Relaxed) - sent_before;
        Some(probe_rate.max(per_second(sent, began)))
    }
}
