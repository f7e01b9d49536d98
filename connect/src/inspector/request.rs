//! Admin requests of librdkafka, and the parts that their responses share.

use super::QUERY_TIMEOUT;
use crate::engine::EngineError;
use crate::librdkafka::{Owned, error_message, nullable_slice, text};
use rdkafka::bindings::*;
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode;
use std::marker::PhantomData;

const TIMEOUT_MS: i32 = QUERY_TIMEOUT.as_millis() as i32;

/// A request that is in flight. It must not outlive its client.
pub(super) struct AdminRequest<'a>(Owned<rd_kafka_queue_t>, PhantomData<&'a ()>);

impl<'a> AdminRequest<'a> {
    /// Calls `send` with the client, the request's options and the queue for its response.
    pub fn send(
        client: &'a Client<impl ClientContext>,
        kind: rd_kafka_admin_op_t,
        send: impl FnOnce(*mut rd_kafka_t, *mut rd_kafka_AdminOptions_t, *mut rd_kafka_queue_t),
    ) -> Self {
        let client = client.native_ptr();
        // SAFETY: the client outlives the guards, which free what is made here. The request copies its options.
        unsafe {
            let options = Owned(rd_kafka_AdminOptions_new(client, kind), rd_kafka_AdminOptions_destroy);
            rd_kafka_AdminOptions_set_request_timeout(options.0, TIMEOUT_MS, std::ptr::null_mut(), 0);
            let queue = Owned(rd_kafka_queue_new(client), rd_kafka_queue_destroy);
            send(client, options.0, queue.0);
            Self(queue, PhantomData)
        }
    }

    /// Waits for the response, which may report an error.
    pub fn event(self) -> Result<Owned<rd_kafka_event_t>, EngineError> {
        // SAFETY: the queue is alive.
        let event = unsafe { rd_kafka_queue_poll(self.0.0, TIMEOUT_MS + 1000) };
        if event.is_null() {
            return Err(EngineError::Client(format!("no response within {QUERY_TIMEOUT:?}")));
        }
        Ok(Owned(event, rd_kafka_event_destroy))
    }

    /// Waits for the response, and fails if it reports an error. The event can be passed to librdkafka's result
    /// functions for this kind of request.
    pub fn response(self) -> Result<Owned<rd_kafka_event_t>, EngineError> {
        let event = self.event()?;
        // SAFETY: the event is alive, and owns its text.
        unsafe {
            match rd_kafka_event_error(event.0) {
                rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR => Ok(event),
                _ => Err(EngineError::Client(text(rd_kafka_event_error_string(event.0)))),
            }
        }
    }
}

/// Asserts that an option was set. Setting fails only if this kind of request does not support the option.
pub(super) fn check_option(error: *mut rd_kafka_error_t) {
    assert!(error.is_null(), "the request has no such option");
}

/// Turns the error code of a topic or a group into an error. `needed` names the permission that the request needs.
pub(super) fn check_code(code: rd_kafka_resp_err_t, subject: &str, needed: &str) -> Result<(), EngineError> {
    match code.into() {
        RDKafkaErrorCode::NoError => Ok(()),
        code if EngineError::is_denial(code) => Err(EngineError::Denied(format!("{subject}: {needed} is missing"))),
        code => Err(EngineError::Client(format!("{subject}: {}", error_message(code)))),
    }
}

/// The list that `get` returns for `owner`.
///
/// # Safety
/// `owner` is what `get` expects, and lives for `'a`.
pub(super) unsafe fn list<'a, O, T>(
    get: unsafe extern "C" fn(*const O, *mut usize) -> *mut *const T,
    owner: *const O,
) -> &'a [*const T] {
    let mut count = 0;
    // SAFETY: as the caller promises.
    unsafe {
        let first = get(owner, &raw mut count);
        nullable_slice(first, count).unwrap_or_default()
    }
}
