//! The requests of one node to the bucket. Each takes the link's latency, and they share its bandwidth.

use super::{Objects, SimulatedBucket, has_records, manifest_number};
use backup::{NamePage, ObjectStorage, StoredObject, WriteMode};
use bytes::Bytes;
use futures::future::BoxFuture;
use rand::seq::SliceRandom;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// Milliseconds for which a transfer has the link before the next one gets its turn.
const TURN_MS: u64 = 10;
/// The number of names in one page of a listing.
const PAGE_NAMES: usize = 64;

#[derive(Clone)]
pub struct NodeAccess {
    bucket: SimulatedBucket,
    node: usize,
    link: Arc<Semaphore>,
}

impl fmt::Debug for NodeAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the bucket of node {}", self.node)
    }
}

impl NodeAccess {
    pub fn new(bucket: SimulatedBucket, node: usize) -> Self {
        Self {
            bucket,
            node,
            link: Arc::new(Semaphore::new(1)),
        }
    }

    async fn transfer(&self, bytes: usize) {
        let rate = self.bucket.state().link.rate;
        let mut left = rate.map_or(0, |rate| bytes as u64 / rate);
        while left > 0 {
            let _permit = self.link.acquire().await;
            sleep(Duration::from_millis(left.min(TURN_MS))).await;
            left = left.saturating_sub(TURN_MS);
        }
    }

    async fn request<T>(self, effect: impl FnOnce(&mut Objects) -> T + Send + 'static) -> io::Result<T> {
        let is_faulty = self.bucket.state().is_faulty;
        let happens = |one_in| is_faulty && rand::random_ratio(1, one_in);
        let delay = |most| Duration::from_millis(rand::random_range(1..most));
        let latency = Duration::from_millis(self.bucket.state().link.latency);
        sleep(latency + delay(if happens(100) { 2_000 } else { 10 })).await;
        let state = &mut *self.bucket.state();
        for (_, late) in state.late.extract_if(.., |(due, _)| *due <= Instant::now()) {
            late(&mut state.objects);
        }
        if state.is_away || state.refused_node == Some(self.node) || happens(80) {
            return Err(io::Error::other("refused"));
        }
        if state.differs_for == Some(self.node) {
            state.may_lack_records = true;
            return Ok(effect(&mut Objects::default()));
        }
        if happens(80) {
            state
                .late
                .push((Instant::now() + delay(6_000), Box::new(|objects| drop(effect(objects)))));
            return Err(io::Error::other("timed out"));
        }
        let result = effect(&mut state.objects);
        if happens(80) {
            Err(io::Error::other("the response was lost"))
        } else {
            Ok(result)
        }
    }
}

impl ObjectStorage for NodeAccess {
    fn put(&self, name: String, parts: Vec<Bytes>, mode: WriteMode) -> BoxFuture<'static, io::Result<bool>> {
        let access = self.clone();
        let bytes = parts.iter().map(Bytes::len).sum();
        let has_records = has_records(&name);
        let manifest = manifest_number(&name);
        let write = self.clone().request(move |objects| {
            let is_written = mode == WriteMode::Overwrite || !objects.stored.contains_key(&name);
            let was_deleted = objects.deleted.contains(&name);
            if is_written {
                objects.stored.insert(name, parts.concat().into());
            }
            (is_written, was_deleted)
        });
        Box::pin(async move {
            access.transfer(bytes).await;
            let Self { bucket, node, .. } = access;
            if manifest.is_some() && bucket.state().refuses_manifests {
                return Err(io::Error::other("refused"));
            }
            if let Some(time) = manifest.and_then(|_| bucket.state().freeze.take()) {
                bucket.state().frozen = Some(node);
                sleep(time).await;
            }
            let (is_written, was_deleted) = write.await?;
            if has_records && bucket.state().loses_responses {
                return Err(io::Error::other("the response was lost"));
            }
            if is_written
                && was_deleted
                && let Some(number) = manifest
            {
                bucket.state().revived = Some((node, number));
            }
            Ok(is_written)
        })
    }

    fn get(&self, name: String, range: Option<Range<u64>>) -> BoxFuture<'static, io::Result<Option<Bytes>>> {
        let access = self.clone();
        let read = self.clone().request(move |objects| {
            let object = objects.stored.get(&name)?;
            let range = range.unwrap_or(0..u64::MAX);
            let [from, to] = [range.start, range.end].map(|at| object.len().min(at as usize));
            Some(object.slice(from..to))
        });
        Box::pin(async move {
            let found = read.await?;
            access.transfer(found.as_ref().map_or(0, Bytes::len)).await;
            Ok(found)
        })
    }

    fn list(&self, directory: &'static str) -> BoxFuture<'static, io::Result<Vec<StoredObject>>> {
        Box::pin(self.clone().request(move |objects| {
            let inside = objects.stored.iter().filter(|(name, _)| name.starts_with(directory));
            let mut list = Vec::from_iter(inside.map(|(name, object)| StoredObject {
                name: name.clone(),
                bytes: object.len() as u64,
            }));
            list.shuffle(&mut rand::rng());
            list
        }))
    }

    fn list_page(&self, directory: &'static str, after: String) -> BoxFuture<'static, io::Result<NamePage>> {
        Box::pin(self.clone().request(move |objects| {
            let later = objects
                .stored
                .keys()
                .filter(|name| name.starts_with(directory) && **name > after);
            let names = Vec::from_iter(later.take(PAGE_NAMES).cloned());
            let has_more = names.len() == PAGE_NAMES;
            NamePage { names, has_more }
        }))
    }

    fn delete(&self, name: String) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(self.clone().request(move |objects| {
            objects.stored.remove(&name);
            objects.deleted.insert(name);
        }))
    }
}
