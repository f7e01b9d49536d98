//! The memory of one answer. A handler reserves it before it builds a part whose size depends on stored state.
//!
//! Only the first reservation waits: until other answers are sent, or their slow readers are closed. Answers that
//! waited while they held memory could block each other. So later reservations fail if the memory is not free.

use super::response_memory::{QuotaHolder, ResponseMemory, ResponsePermit, ResponseQuota};
use futures::FutureExt;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};

/// The most memory that one answer may take while it is built, in bytes.
pub const MAX_ANSWER_MEMORY: usize = 256 << 20;
/// Up to this size, an answer takes no shared memory. A connection builds one at a time.
const FREE_BYTES: usize = 64 << 10;

/// Rejected: an answer was not built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoMemory {
    /// It exceeds [`MAX_ANSWER_MEMORY`].
    #[error("the answer would take more than {MAX_ANSWER_MEMORY} bytes of memory; ask for less at a time")]
    TooLarge,
    /// Other answers hold the memory.
    #[error("other answers hold too much memory; try again")]
    Busy,
}

/// The reservations for one answer. Dropping it returns the memory. The default only enforces [`MAX_ANSWER_MEMORY`].
#[derive(Default, derive_more::Debug)]
#[debug("AnswerMemory")]
pub struct AnswerMemory {
    source: Option<(Arc<ResponseMemory>, QuotaHolder)>,
    /// Most answers never need it.
    quota: OnceLock<ResponseQuota>,
    reserved: Mutex<Reserved>,
}

#[derive(Default)]
struct Reserved {
    bytes: usize,
    permit: ResponsePermit,
}

impl AnswerMemory {
    /// An answer that takes its memory from the quota of `holder`.
    pub fn new(memory: &Arc<ResponseMemory>, holder: QuotaHolder) -> Self {
        Self {
            source: Some((memory.clone(), holder)),
            ..Self::default()
        }
    }

    fn quota(&self) -> Option<&ResponseQuota> {
        let (memory, holder) = self.source.as_ref()?;
        Some(self.quota.get_or_init(|| memory.quota(*holder)))
    }

    /// The bytes reserved so far.
    pub fn bytes(&self) -> usize {
        self.reserved.lock().bytes
    }

    /// The part of them that is shared memory.
    pub fn shared_bytes(&self) -> usize {
        self.reserved.lock().permit.bytes()
    }

    /// Reserves `more` bytes. Waits for them, unless the answer holds shared memory already.
    pub async fn reserve(&self, more: usize) -> Result<(), NoMemory> {
        match (self.try_reserve(more), self.quota.get()) {
            (Err(NoMemory::Busy), Some(quota)) if self.shared_bytes() == 0 => {
                let (mut permit, bytes) = (ResponsePermit::default(), self.bytes() + more);
                Box::pin(quota.grow(&mut permit, bytes, bytes)).await;
                self.reserved.lock().permit = permit;
                self.try_reserve(more)
            }
            (outcome, _) => outcome,
        }
    }

    /// Reserves `more` bytes if they are free now.
    pub fn try_reserve(&self, more: usize) -> Result<(), NoMemory> {
        let mut reserved = self.reserved.lock();
        let (bytes, held) = (reserved.bytes.saturating_add(more), reserved.permit.bytes());
        if bytes > MAX_ANSWER_MEMORY {
            return Err(NoMemory::TooLarge);
        }
        if bytes > FREE_BYTES
            && let Some(quota) = self.quota()
        {
            // A task that has run for long would be told to yield, although the memory is free.
            let grown = tokio::task::unconstrained(quota.grow(&mut reserved.permit, bytes, bytes)).now_or_never();
            if grown.is_none() {
                reserved.permit.shrink_to(held);
                return Err(NoMemory::Busy);
            }
        }
        reserved.bytes = bytes;
        Ok(())
    }

    /// Makes the reservation `bytes` in all. Does not wait.
    pub fn try_resize(&self, bytes: usize) -> Result<(), NoMemory> {
        self.shrink_to(bytes);
        self.try_reserve(bytes - self.bytes())
    }

    /// Returns `bytes`, for a part that was dropped.
    pub fn release(&self, bytes: usize) {
        self.shrink_to(self.bytes().saturating_sub(bytes));
    }

    /// Returns what exceeds `bytes`.
    pub fn shrink_to(&self, bytes: usize) {
        let mut reserved = self.reserved.lock();
        reserved.bytes = reserved.bytes.min(bytes);
        reserved.permit.shrink_to(if bytes > FREE_BYTES { bytes } else { 0 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::pin::pin;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn a_tenant_waits_for_its_own_answers_and_others_go_on() {
        let memory = Arc::new(ResponseMemory::new(16 * MIB));
        let answer = |tenant| AnswerMemory::new(&memory, QuotaHolder::Tenant(tenant));
        let [within, beyond, late] = [1, 1, 1].map(answer);
        assert_eq!(within.try_reserve(11 * MIB), Ok(()));
        assert_eq!(beyond.try_reserve(100 * MIB), Ok(()));
        assert_eq!(
            within.reserve(MIB).now_or_never(),
            Some(Err(NoMemory::Busy)),
            "it holds memory, so it must not wait"
        );
        let mut waiting = pin!(late.reserve(2 * MIB));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        assert_eq!(answer(2).try_reserve(2 * MIB), Ok(()));
        within.shrink_to(MIB);
        assert_eq!(waiting.await, Ok(()));
        assert_eq!(beyond.try_reserve(MAX_ANSWER_MEMORY), Err(NoMemory::TooLarge));
    }
}
