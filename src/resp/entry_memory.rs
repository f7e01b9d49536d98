//! Reserves the memory for turning stored batches into entries, before that memory is used.
//!
//! A batch of 20 KiB may hold a record of 20 MiB, which only decompression reveals. Decompression runs on a blocking
//! thread, and that thread must not wait for memory. An attempt therefore stops before it exceeds its [`Allowance`],
//! and drops what it has built. The connection's task waits for a larger allowance, and tries again.

use super::call::RespCall;
use super::errors::RespError;
use broker::StoredBatch;
use connections::SMALL_RESPONSE_BYTES;
use record::{BatchDecodeError, BatchHeader, Compression};
use std::sync::Arc;

/// The bytes of memory that one attempt may use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    pub decompression: usize,
    pub entries: usize,
}

/// Why an attempt has no result.
#[derive(Debug)]
pub(crate) enum EncodeError {
    /// Decompression needs this many bytes.
    Decompression(usize),
    /// The encoded entries need this many bytes.
    Entries(usize),
    Failed(RespError),
}

impl From<RespError> for EncodeError {
    fn from(error: RespError) -> Self {
        Self::Failed(error)
    }
}

impl From<BatchDecodeError> for EncodeError {
    fn from(error: BatchDecodeError) -> Self {
        if let Some(bytes) = error.refused_memory() {
            return Self::Decompression(bytes);
        }
        tracing::error!(%error, "can't read a stored batch");
        RespError::invalid("the stored entries cannot be read").into()
    }
}

impl Allowance {
    /// Fails unless the encoded entries may take `bytes` in total.
    pub(crate) fn check_entries(self, bytes: usize) -> Result<(), EncodeError> {
        if bytes > self.entries {
            return Err(EncodeError::Entries(bytes));
        }
        Ok(())
    }
}

/// Whether these batches are encoded in less time than would delay other tasks.
pub(crate) fn are_light(batches: &[StoredBatch]) -> bool {
    let is_plain = |header: BatchHeader| header.compression() == Some(Compression::None);
    batches.iter().map(|batch| batch.bytes.len()).sum::<usize>() <= SMALL_RESPONSE_BYTES / 2
        && batches
            .iter()
            .all(|batch| BatchHeader::parse(&batch.bytes).is_ok_and(is_plain))
}

impl RespCall<'_> {
    /// Like [`Self::reserve`], but returns false instead of waiting.
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        let reservation = self.peer.reservation();
        let more = (self.bytes_before() + bytes).saturating_sub(reservation.bytes());
        more == 0 || reservation.try_reserve(more).is_ok()
    }

    /// Runs `attempt` until its allowance is large enough: on a blocking thread, unless its batches [`are_light`].
    /// `used` is the memory that the reply so far and the loaded batches take, which must be reserved already. The
    /// result's memory stays reserved.
    pub(crate) async fn encode_entries<T: Send + 'static>(
        &self,
        used: usize,
        is_light: bool,
        attempt: impl Fn(Allowance) -> Result<T, EncodeError> + Send + Sync + 'static,
    ) -> Result<T, RespError> {
        let attempt = Arc::new(attempt);
        let in_use = self.bytes_before() + used;
        let mut needed = Allowance {
            decompression: 0,
            entries: SMALL_RESPONSE_BYTES.saturating_sub(in_use),
        };
        loop {
            let reservation = self.peer.reservation();
            let more = needed.decompression + needed.entries;
            if in_use + more > reservation.shared_bytes() {
                // Hold no unused memory during the wait, because the replies ahead in the queue may need it.
                reservation.shrink_to(in_use);
            }
            self.reserve(used + more).await;
            let surplus = reservation.shared_bytes().saturating_sub(in_use + more);
            let allowance = Allowance {
                decompression: needed.decompression + surplus / 4,
                entries: needed.entries + surplus / 4 * 3,
            };
            let result = if is_light {
                tokio::task::consume_budget().await;
                attempt(allowance)
            } else {
                let attempt = attempt.clone();
                let thread = tokio::task::spawn_blocking(move || {
                    // The attempt goes on if the connection closes, so it keeps the reservation alive.
                    let _reservation = reservation;
                    attempt(allowance)
                });
                let failed = |_| RespError::invalid("internal error: the read failed");
                thread.await.map_err(failed)?
            };
            // Doubling keeps the number of attempts small.
            match result {
                Ok(encoded) => return Ok(encoded),
                Err(EncodeError::Decompression(bytes)) => {
                    needed.decompression = bytes.max(2 * allowance.decompression);
                    // The record takes up to half of these bytes. Reserving for its entry now saves an attempt.
                    needed.entries = needed.entries.max(bytes / 2);
                }
                Err(EncodeError::Entries(bytes)) => needed.entries = bytes.max(2 * allowance.entries),
                Err(EncodeError::Failed(error)) => return Err(error),
            }
        }
    }
}
