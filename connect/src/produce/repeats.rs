//! Deduplicates retried requests by their `Idempotency-Key` header.
//!
//! <https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/>

use super::publisher::{Receipt, Stored};
use super::{OutgoingRecord, PublishError};
use futures::FutureExt;
use futures::future::Shared;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// How long the `Idempotency-Key` of a request is remembered.
const KEY_LIFETIME: Duration = Duration::from_secs(600);
/// The maximum number of remembered idempotency keys. The oldest are forgotten first.
const MAX_KEYS: usize = 100_000;
/// The maximum length of an `Idempotency-Key` header's value, in bytes.
const MAX_KEY_BYTES: usize = 255;

/// The outcomes of recent requests that had an idempotency key. They are not shared with other processes.
#[derive(Debug, Default)]
pub(super) struct IdempotencyCache {
    hasher: RandomState,
    known: Mutex<RecentRequests>,
}

#[derive(Debug, Default)]
struct RecentRequests {
    requests: HashMap<String, Request>,
    by_age: VecDeque<(Instant, String)>,
}

#[derive(Debug)]
struct Request {
    since: Instant,
    /// The hash of the request's record. It shows whether a later request with the same idempotency key has the same
    /// record.
    record: u64,
    outcome: Shared<Receipt>,
}

impl IdempotencyCache {
    /// Submits a record, unless an earlier request had the same key, in which case that request's outcome is returned.
    /// A failed request is forgotten, so that it can be retried.
    pub async fn once(
        &self,
        topic: &str,
        key: &str,
        record: &OutgoingRecord,
        submit: impl FnOnce() -> Result<Receipt, PublishError>,
    ) -> Result<Stored, PublishError> {
        if key.len() > MAX_KEY_BYTES {
            return Err(PublishError::Syntax(format!(
                "Idempotency-Key is longer than {MAX_KEY_BYTES} bytes"
            )));
        }
        let key = format!("{topic} {key}");
        let outcome = self.outcome(&key, self.hasher.hash_one(record), submit)?;
        let result = outcome.clone().await;
        if result.is_err() {
            let mut known = self.known.lock();
            if known.requests.get(&key).is_some_and(|r| r.outcome.ptr_eq(&outcome)) {
                known.requests.remove(&key);
            }
        }
        result
    }

    fn outcome(
        &self,
        key: &str,
        record: u64,
        submit: impl FnOnce() -> Result<Receipt, PublishError>,
    ) -> Result<Shared<Receipt>, PublishError> {
        let mut known = self.known.lock();
        known.forget_old();
        match known.requests.get(key) {
            Some(first) if first.record == record => Ok(first.outcome.clone()),
            Some(_) => Err(PublishError::Invalid(
                "another record had this Idempotency-Key: use a new one for each record".into(),
            )),
            None => {
                let outcome = submit()?.shared();
                let since = Instant::now();
                let request = Request {
                    since,
                    record,
                    outcome: outcome.clone(),
                };
                known.requests.insert(key.to_owned(), request);
                known.by_age.push_back((since, key.to_owned()));
                Ok(outcome)
            }
        }
    }
}

impl RecentRequests {
    fn forget_old(&mut self) {
        while let Some((since, _)) = self.by_age.front()
            && (since.elapsed() > KEY_LIFETIME || self.by_age.len() >= MAX_KEYS)
            && let Some((since, key)) = self.by_age.pop_front()
        {
            // Compare the times, so that only the expired request is removed. If that request failed, its idempotency
            // key may now belong to a newer retry, which must stay cached.
            if self.requests.get(&key).is_some_and(|request| request.since == since) {
                self.requests.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::produce::publisher::receipt;
    use bytes::Bytes;

    fn record(value: &'static [u8]) -> OutgoingRecord {
        OutgoingRecord {
            value: Some(Bytes::from_static(value)),
            ..OutgoingRecord::default()
        }
    }

    #[tokio::test]
    async fn a_repeated_request_gets_the_first_outcome() {
        let repeats = IdempotencyCache::default();
        let one = record(b"1");
        let two = record(b"2");
        let stored = Stored {
            partition: 0,
            offset: 7,
        };
        let first = repeats.once("t", "k", &one, || Ok(receipt(Ok(stored))));
        assert_eq!(first.await, Ok(stored));
        let again = repeats.once("t", "k", &one, || panic!("submitted twice"));
        assert_eq!(again.await, Ok(stored));
        let other = repeats.once("t", "k", &two, || panic!("submitted"));
        assert_eq!(other.await.unwrap_err().status(), 422);
    }

    #[tokio::test]
    async fn a_failed_request_can_be_tried_again() {
        let repeats = IdempotencyCache::default();
        let one = record(b"1");
        let failure = PublishError::Unavailable("down".into());
        let first = repeats.once("t", "k", &one, || Ok(receipt(Err(failure.clone()))));
        assert_eq!(first.await, Err(failure));
        let stored = Stored {
            partition: 0,
            offset: 7,
        };
        let again = repeats.once("t", "k", &one, || Ok(receipt(Ok(stored))));
        assert_eq!(again.await, Ok(stored));
    }
}
