//! The admin requests that `rdkafka` lacks. Each method of [`Admin`] sends one request, and returns without waiting.

mod groups;
mod security;
mod topics;

pub use groups::{GroupDescription, GroupList, GroupMember, GroupOffsets};
pub use security::{Operation, ReportedAccess};
pub use topics::{Isolation, PartitionOffset, ResourceKind, ResourceSettings, TopicDescription};

use crate::pointer::{Owned, text};
use rdkafka::bindings::*;
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::time::Duration;

/// librdkafka normally reports a request's timeout itself. In case it does not, the wait for the response ends this
/// many milliseconds after the timeout.
const TIMEOUT_GRACE_MS: i32 = 1000;

/// Why an admin request has failed as a whole. These requests only read, so each can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// librdkafka or the broker has reported an error.
    #[error("{message}")]
    Failed { code: RDKafkaErrorCode, message: String },
}

/// Sends admin requests through a client that lives for `'c`.
#[derive(Clone, Copy)]
pub struct Admin<'c> {
    client: *mut rd_kafka_t,
    timeout: Duration,
    borrow: PhantomData<&'c ()>,
}

/// A request that is in flight. Its response is a `T`.
pub struct Pending<'c, T> {
    admin: Admin<'c>,
    queue: Owned<rd_kafka_queue_t>,
    decode: Decode<T>,
}

/// A function that copies the result of a successful admin request out of librdkafka's response event. The caller must
/// pass an event for the kind of request that the function expects.
type Decode<T> = unsafe fn(*const rd_kafka_event_t) -> T;

impl<'c> Admin<'c> {
    /// Creates an admin client whose requests each time out after `timeout`.
    pub fn new(client: &'c Client<impl ClientContext>, timeout: Duration) -> Self {
        Self {
            client: client.native_ptr(),
            timeout,
            borrow: PhantomData,
        }
    }

    fn timeout_ms(self) -> i32 {
        self.timeout.as_millis().try_into().unwrap_or(i32::MAX)
    }

    /// Calls `send` with the client, the options of the request and the queue for its response.
    ///
    /// # Safety
    /// `send` must send one request of this `kind` to that queue, and `decode` must expect its response.
    unsafe fn send<T>(
        self,
        kind: rd_kafka_admin_op_t,
        decode: Decode<T>,
        send: impl FnOnce(*mut rd_kafka_t, *mut rd_kafka_AdminOptions_t, *mut rd_kafka_queue_t),
    ) -> Pending<'c, T> {
        // SAFETY: the client outlives the options and the queue. The request copies its options.
        unsafe {
            let options = Owned::new(
                rd_kafka_AdminOptions_new(self.client, kind),
                rd_kafka_AdminOptions_destroy,
            );
            let options = options.expect("librdkafka knows this kind of request");
            rd_kafka_AdminOptions_set_request_timeout(options.as_ptr(), self.timeout_ms(), std::ptr::null_mut(), 0);
            let queue = Owned::new(rd_kafka_queue_new(self.client), rd_kafka_queue_destroy);
            let queue = queue.expect("librdkafka aborts if it cannot allocate a queue");
            send(self.client, options.as_ptr(), queue.as_ptr());
            Pending {
                admin: self,
                queue,
                decode,
            }
        }
    }
}

impl<T> Pending<'_, T> {
    /// Blocks until the response arrives, or the timeout is over.
    pub fn wait(self) -> Result<T, AdminError> {
        let wait_ms = self.admin.timeout_ms().saturating_add(TIMEOUT_GRACE_MS);
        // SAFETY: the queue is alive, and gets only the event that `decode` expects. The event outlives all reads.
        unsafe {
            let event = Owned::new(
                rd_kafka_queue_poll(self.queue.as_ptr(), wait_ms),
                rd_kafka_event_destroy,
            );
            let event = event.ok_or(AdminError::Timeout(self.admin.timeout))?;
            match rd_kafka_event_error(event.as_ptr()).into() {
                RDKafkaErrorCode::NoError => Ok((self.decode)(event.as_ptr())),
                code => {
                    let message = text(rd_kafka_event_error_string(event.as_ptr()));
                    Err(AdminError::Failed { code, message })
                }
            }
        }
    }
}

/// Returns the responses to `requests` in order, while it keeps up to `window` requests in flight.
pub fn pipelined<'c, T>(
    window: usize,
    requests: impl Iterator<Item = Pending<'c, T>>,
) -> impl Iterator<Item = Result<T, AdminError>> {
    let mut requests = requests.fuse();
    let mut in_flight = VecDeque::new();
    std::iter::from_fn(move || {
        in_flight.extend(requests.by_ref().take(window - in_flight.len()));
        in_flight.pop_front().map(Pending::wait)
    })
}

/// Panics if setting an option of an admin request has returned an error. That happens only if this kind of request has
/// no such option.
fn check_option(error: *mut rd_kafka_error_t) {
    assert!(error.is_null(), "the request has no such option");
}
