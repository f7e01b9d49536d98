//! Decides how much padding is added to the probes that test the network link to another member.
//!
//! A faulty link may drop only large packets. Fully padded probes detect that, but they would make up nine tenths of an
//! idle store's traffic. So probes are fully padded mainly while large packets are being sent, or may have been lost.
//! On a slow link, most probes fill only an ordinary Ethernet frame, or the probes themselves would fill the link.

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

/// The padding of a full-size probe. It fills a jumbo Ethernet frame, so the probe detects a link that drops large
/// packets.
static FULL: [u8; 9000] = [0; 9000];
/// This many bytes fill an ordinary Ethernet frame.
const ETHERNET_BYTES: usize = 1500;
/// On a link without recent large messages, one in this many probes is padded to fill an ordinary
/// Ethernet frame.
const ETHERNET_EVERY: u64 = 3;
/// One in this many probes is padded to fill a jumbo frame, even on a quiet link and on a slow one.
const FULL_EVERY: u64 = 120;
/// The size from which a message counts as large. Some faulty links drop only large packets. To detect that, a link's
/// probes are padded for a while after a large message was sent on it.
const LARGE_BYTES: usize = 1000;
/// A link's probes are enlarged for this long after a large message, or after a slow or failed probe.
const FULL_FOR: Duration = Duration::from_secs(3);
/// A link counts as slow for this long after a late response.
const SLOW_FOR: Duration = Duration::from_secs(10);

/// Decides how much padding the probes of one link carry. Large probes detect a link that drops only large packets.
/// Cheap to clone; all clones share their state.
#[derive(Clone, Default)]
pub(super) struct Padding {
    full_until: Arc<Mutex<Option<Instant>>>,
    slow_until: Arc<Mutex<Option<Instant>>>,
}

impl Padding {
    /// Makes the link's probes [large](Self::large) for `FULL_FOR`, to detect whether it drops large packets.
    pub fn enlarge(&self) {
        *self.full_until.lock() = Some(Instant::now() + FULL_FOR);
    }

    fn is_enlarged(&self) -> bool {
        self.full_until.lock().is_some_and(|end| Instant::now() < end)
    }

    /// Records that a probe got a late response. The link then counts as slow for a while.
    pub fn mark_slow(&self) {
        *self.slow_until.lock() = Some(Instant::now() + SLOW_FOR);
    }

    /// The padding that tests for dropped packets. It fills a jumbo frame, or an ordinary frame on a slow link.
    pub fn large(&self) -> &'static [u8] {
        let is_slow = self.slow_until.lock().is_some_and(|end| Instant::now() < end);
        if is_slow { &FULL[..ETHERNET_BYTES] } else { &FULL }
    }

    /// The padding for the probe with the sequence number `number` that this node sends.
    pub fn of_probe(&self, number: u64) -> &'static [u8] {
        if number.is_multiple_of(FULL_EVERY) {
            &FULL
        } else if self.is_enlarged() {
            self.large()
        } else if number.is_multiple_of(ETHERNET_EVERY) {
            &FULL[..ETHERNET_BYTES]
        } else {
            // Use one byte of padding rather than none. The receiver never pads its response to an unpadded probe, so
            // it could not test whether its large packets reach this node.
            &FULL[..1]
        }
    }

    /// The padding for the response to another member's probe. The response is padded in two cases:
    ///
    /// - The probe had the size of a jumbo frame. The response then has that size too.
    /// - The probe has some padding, and this node's own probes are currently enlarged. The response has their size,
    ///   so the other member notices if large packets from this node get lost.
    pub fn of_reply(&self, probe: &[u8]) -> &'static [u8] {
        if probe.len() >= FULL.len() {
            &FULL
        } else if !probe.is_empty() && self.is_enlarged() {
            self.large()
        } else {
            &[]
        }
    }

    /// Wraps the body of a call to watch for large messages. After each large message, the probes that test the network
    /// link are padded for a while. That shows whether the link drops large packets. Adds the size of those
    /// messages to `bytes`.
    pub fn observe(&self, body: Body, bytes: Option<Arc<AtomicU64>>) -> Body {
        let padding = self.clone();
        Body::new(ObservedBody { body, padding, bytes })
    }
}

struct ObservedBody {
    body: Body,
    padding: Padding,
    bytes: Option<Arc<AtomicU64>>,
}

impl http_body::Body for ObservedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref().filter(|data| data.len() >= LARGE_BYTES)
        {
            self.padding.enlarge();
            if let Some(bytes) = &self.bytes {
                bytes.fetch_add(data.len() as u64, Relaxed);
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body::Body as _;

    async fn send(padding: &Padding, bytes: usize) {
        let mut body = padding.observe(Body::new("x".repeat(bytes)), None);
        let frame = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        assert_eq!(frame.unwrap().unwrap().into_data().unwrap().len(), bytes);
    }

    #[test]
    fn a_quiet_link_is_tested_with_large_packets_at_a_small_cost() {
        let padding = Padding::default();
        let probes: Vec<_> = (1..=600).map(|number| padding.of_probe(number)).collect();
        let has = |probes: &[&[u8]], bytes| probes.iter().any(|probe| probe.len() >= bytes);
        assert!(probes.windows(3).all(|probes| has(probes, 1500)));
        assert!(probes.windows(120).all(|probes| has(probes, 9000)));
        let sizes = probes.iter().map(|probe| probe.len() + padding.of_reply(probe).len());
        assert!(sizes.sum::<usize>() / probes.len() < 700);
    }

    #[tokio::test(start_paused = true)]
    async fn large_messages_enlarge_probes_and_replies_for_a_while() {
        let padding = Padding::default();
        let sizes = || [padding.of_probe(1), padding.of_reply(&[0]), padding.of_reply(&[])].map(<[u8]>::len);
        send(&padding, 300).await;
        assert_eq!(sizes(), [1, 0, 0]);
        send(&padding, 1200).await;
        assert_eq!(sizes(), [9000, 9000, 0]);
        tokio::time::advance(FULL_FOR).await;
        assert_eq!(sizes(), [1, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn probes_do_not_fill_a_slow_link() {
        let padding = Padding::default();
        let sizes = || [padding.of_probe(1), padding.of_reply(&[0])].map(<[u8]>::len);
        padding.enlarge();
        padding.mark_slow();
        assert_eq!(sizes(), [1500, 1500]);
        let rare = padding.of_probe(FULL_EVERY);
        assert_eq!([rare.len(), padding.of_reply(rare).len()], [9000, 9000]);
        tokio::time::advance(SLOW_FOR).await;
        padding.enlarge();
        assert_eq!(sizes(), [9000, 9000]);
    }
}
