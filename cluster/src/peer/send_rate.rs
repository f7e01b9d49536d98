//! Measures how fast this node can send to other members.

use super::probe::send_probe;
use super::{Class, Peers};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::time::{Instant, sleep, timeout};

/// The padding of a probe. It is large enough that its time depends more on the bandwidth than on the round trip.
static PADDING: [u8; 256 << 10] = [0; _];
/// Many rate limits let an idle link send a burst at full speed. So probes follow each other until this many are sent,
/// or [`BURST_TIME`] is over.
const MAX_PROBES: u64 = 32;
const BURST_TIME: Duration = Duration::from_secs(1);
/// A probe that takes longer counts as if it had taken this long.
const PROBE_LIMIT: Duration = Duration::from_secs(2);
/// A measurement ends this long after its target has responded. If the probe was slow only because a member was paused,
/// commits catch up in this time.
const SETTLE_TIME: Duration = Duration::from_secs(1);

impl Peers {
    /// Sends large probes to `node`, and returns this node's bandwidth in bytes per second. That is the rate of the
    /// last probe or, if it is higher, of all other calls together, since they share the link with the probes. `None`
    /// if `node` does not respond.
    pub(crate) async fn measure_send_rate(self, node: NodeId) -> Option<u64> {
        let per_second = |bytes: u64, began: Instant| bytes * 1_000_000 / began.elapsed().as_micros().max(1) as u64;
        let (began, sent_before) = (Instant::now(), self.sent_bytes().load(Relaxed));
        let (mut probes, mut probe_rate) = (0, 0);
        while probes < MAX_PROBES && began.elapsed() < BURST_TIME {
            let probe_began = Instant::now();
            let probe = send_probe(self.channel(node, Class::Bulk).ok()?, &PADDING);
            let response = timeout(PROBE_LIMIT, probe).await;
            probes += 1;
            probe_rate = per_second(PADDING.len() as u64, probe_began);
            match response {
                Ok(response) => response.ok()?,
                Err(_) => {
                    let small = send_probe(self.channel(node, Class::Urgent).ok()?, &[]);
                    timeout(self.timing().response(), small).await.ok()?.ok()?
                }
            };
        }
        sleep(SETTLE_TIME).await;
        let sent = self.sent_bytes().load(Relaxed) - sent_before;
        let others = sent.saturating_sub(probes * PADDING.len() as u64);
        Some(probe_rate.max(per_second(others, began)))
    }
}
