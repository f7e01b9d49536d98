//! A bucket in memory. While it is faulty, a request may fail, hang, arrive late, or succeed without an answer.

use backup::{ObjectStorage, StoredObject, WriteMode};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use rand::seq::{IteratorRandom, SliceRandom};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};
use tokio::time::sleep;

/// Clones are the same bucket.
#[derive(Clone, Default)]
pub struct SimulatedBucket(Arc<Mutex<BucketState>>);

type LateRequest = Box<dyn FnOnce(&mut Objects) + Send>;

#[derive(Default)]
pub struct BucketState {
    pub is_faulty: bool,
    pub is_away: bool,
    /// A node that sees an empty bucket.
    pub differs_for: Option<usize>,
    /// The next write of a manifest hangs this long.
    pub freeze: Option<Duration>,
    /// The node whose write hangs.
    pub frozen: Option<usize>,
    /// The last manifest that a node was told it had created, although the clean-up had deleted that number before.
    pub revived: Option<(usize, i64)>,
    objects: Objects,
    late: Vec<(Instant, LateRequest)>,
}

#[derive(Default)]
struct Objects {
    stored: BTreeMap<String, Bytes>,
    deleted: BTreeSet<String>,
}

impl SimulatedBucket {
    pub fn state(&self) -> MutexGuard<'_, BucketState> {
        self.0.lock()
    }

    pub fn for_node(&self, node: usize) -> Arc<dyn ObjectStorage> {
        Arc::new(NodeAccess {
            bucket: self.clone(),
            node,
        })
    }

    /// Loses, cuts or flips an object, and returns its name. Some manifest must stay to tell whose the bucket is.
    pub fn damage(&self) -> Option<String> {
        let stored = &mut self.state().objects.stored;
        stored.keys().filter_map(|name| manifest_number(name)).nth(1)?;
        let name = stored.keys().choose(&mut rand::rng())?.clone();
        let mut bytes = stored.remove(&name)?.to_vec();
        let at = rand::random_range(0..bytes.len());
        match rand::random_range(0..3) {
            0 => return Some(name),
            1 => bytes.truncate(at),
            _ => bytes[at] ^= 1,
        }
        stored.insert(name.clone(), bytes.into());
        Some(name)
    }
}

fn manifest_number(name: &str) -> Option<i64> {
    name.strip_prefix("manifest/")?.parse().ok()
}

#[derive(Clone)]
struct NodeAccess {
    bucket: SimulatedBucket,
    node: usize,
}

impl fmt::Debug for NodeAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the bucket of node {}", self.node)
    }
}

impl NodeAccess {
    async fn request<T>(self, effect: impl FnOnce(&mut Objects) -> T + Send + 'static) -> io::Result<T> {
        let is_faulty = self.bucket.state().is_faulty;
        let happens = |one_in| is_faulty && rand::random_ratio(1, one_in);
        let delay = |most| Duration::from_millis(rand::random_range(1..most));
        sleep(delay(if happens(100) { 2_000 } else { 20 })).await;
        let state = &mut *self.bucket.state();
        for (_, late) in state.late.extract_if(.., |(due, _)| *due <= Instant::now()) {
            late(&mut state.objects);
        }
        if state.is_away || happens(80) {
            return Err(io::Error::other("refused"));
        }
        if state.differs_for == Some(self.node) {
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
            Err(io::Error::other("the answer was lost"))
        } else {
            Ok(result)
        }
    }
}

impl ObjectStorage for NodeAccess {
    fn put(&self, name: String, parts: Vec<Bytes>, mode: WriteMode) -> BoxFuture<'static, io::Result<bool>> {
        let Self { bucket, node } = self.clone();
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
            if let Some(time) = manifest.and_then(|_| bucket.state().freeze.take()) {
                bucket.state().frozen = Some(node);
                sleep(time).await;
            }
            let (is_written, was_deleted) = write.await?;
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
        Box::pin(self.clone().request(move |objects| {
            let object = objects.stored.get(&name)?;
            let range = range.unwrap_or(0..u64::MAX);
            let [from, to] = [range.start, range.end].map(|at| object.len().min(at as usize));
            Some(object.slice(from..to))
        }))
    }

    fn list(&self, folder: &'static str) -> BoxFuture<'static, io::Result<Vec<StoredObject>>> {
        Box::pin(self.clone().request(move |objects| {
            let inside = objects.stored.iter().filter(|(name, _)| name.starts_with(folder));
            let mut list = Vec::from_iter(inside.map(|(name, object)| StoredObject {
                name: name.clone(),
                bytes: object.len() as u64,
            }));
            list.shuffle(&mut rand::rng());
            list
        }))
    }

    fn delete(&self, name: String) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(self.clone().request(move |objects| {
            objects.stored.remove(&name);
            objects.deleted.insert(name);
        }))
    }
}
