//! Tracks the events that a handler process has received and not yet responded to. If the process fails, decides which
//! event is to blame.

use crate::deliver::Verdict;
use std::collections::VecDeque;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The handler's process exited before it responded. Any of the events that it had received may have made it exit.
#[derive(Debug)]
pub(super) struct Interrupted;

/// Sends the outcome of an event to its waiting delivery.
pub(super) type Reply = oneshot::Sender<Result<Verdict, Interrupted>>;

/// The events that a handler process has received and not yet responded to. This type reads no clock: the caller passes
/// the time.
#[derive(Default)]
pub(super) struct PendingEvents {
    /// The events that await a response from the command, oldest first.
    events: VecDeque<Sent>,
    received: u64,
    last_response: Option<Instant>,
}

struct Sent {
    id: String,
    reply: Reply,
    /// When the timeout for this event's response started to run. It restarts whenever the command responds to an
    /// earlier event, so that the time spent queued behind other events does not count.
    since: Instant,
}

impl PendingEvents {
    pub fn push(&mut self, id: String, reply: Reply, now: Instant) {
        self.received += 1;
        self.events.push_back(Sent { id, reply, since: now });
    }

    /// When the timeout of the oldest pending event started to run. `None` if no event is pending.
    pub fn since(&self) -> Option<Instant> {
        self.events.front().map(|event| event.since)
    }

    /// Sends `verdict` to the delivery that waits for the event `id`. An unknown `id` is ignored.
    pub fn respond(&mut self, id: &str, verdict: Verdict, now: Instant) {
        if let Some(at) = self.events.iter().position(|event| event.id == id)
            && let Some(event) = self.events.remove(at)
        {
            let _ = event.reply.send(Ok(verdict));
            self.events.range_mut(at..).for_each(|later| later.since = now);
            self.last_response = Some(now);
        }
    }

    /// Fails the oldest event if it has timed out. Returns true if the command's process hangs, which means that it has
    /// responded to no event at all during that timeout.
    ///
    /// If the process hangs with several events in flight, no event is failed, because any of them may be the cause.
    pub fn expire(&mut self, timeout: Duration, now: Instant) -> bool {
        if self.since().is_none_or(|since| now < since + timeout) {
            return false;
        }
        let hangs = self.last_response <= self.since();
        if (!hangs || self.events.len() == 1)
            && let Some(oldest) = self.events.pop_front()
        {
            tracing::warn!("the command did not respond to {} within {timeout:?}", oldest.id);
            let _ = oldest
                .reply
                .send(Ok(Verdict::no_response(format!("no response within {timeout:?}"))));
        }
        hangs
    }

    /// Describes the events for a log line, such as ` with payments-0-7 and 3 more in flight`. Empty if there are none.
    pub fn names(&self) -> String {
        match (self.events.front(), self.events.len()) {
            (None, _) => String::new(),
            (Some(only), 1) => format!(" with {} in flight", only.id),
            (Some(oldest), count) => format!(" with {} and {} more in flight", oldest.id, count - 1),
        }
    }

    /// Whether the delivery of any pending event was cancelled.
    pub fn has_cancelled(&self) -> bool {
        self.events.iter().any(|event| event.reply.is_closed())
    }

    /// Ready once the delivery of any event has been cancelled.
    pub fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let is_cancelled = (self.events.iter_mut()).any(|event| event.reply.poll_closed(context).is_ready());
        if is_cancelled { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Completes all pending events after the command's process has exited. If the process only ever received one
    /// event, that event fails with `reason`. Otherwise it is unknown which event caused the exit, and all get
    /// `Interrupted`.
    pub fn end(self, reason: &str) {
        for event in self.events {
            let blamed = (self.received == 1).then(|| Verdict::no_response(reason));
            let _ = event.reply.send(blamed.ok_or(Interrupted));
        }
    }
}
