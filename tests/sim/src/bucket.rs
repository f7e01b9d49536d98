//! A bucket in memory, and the faults that befall it. [`access`] carries the requests of a node.

mod access;

use crate::plan::backups::BucketLink;
use access::NodeAccess;
use backup::ObjectStorage;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rand::seq::IteratorRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The newest restore point most likely depends on this many of the last manifests.
const RECENT_MANIFESTS: usize = 3;

/// Clones are the same bucket.
#[derive(Clone, Default)]
pub struct SimulatedBucket(Arc<Mutex<BucketState>>);

type LateRequest = Box<dyn FnOnce(&mut Objects) + Send>;

#[derive(Default)]
pub struct BucketState {
    /// Each node has such a link of its own.
    pub link: BucketLink,
    /// Whether a request may fail, hang, arrive late, or succeed without a response.
    pub is_faulty: bool,
    pub is_away: bool,
    /// The bucket refuses all requests of this node.
    pub refused_node: Option<usize>,
    pub refuses_manifests: bool,
    /// Whether each object with records is stored, but its write fails.
    pub loses_responses: bool,
    /// A node that sees an empty bucket.
    pub differs_for: Option<usize>,
    /// Whether an object with records may have been lost or damaged.
    pub may_lack_records: bool,
    /// The next write of a manifest hangs this long.
    pub freeze: Option<Duration>,
    /// The node whose write hangs.
    pub frozen: Option<usize>,
    /// The last manifest whose creation the bucket confirmed to a node, although the clean-up had already deleted a
    /// manifest with that number.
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
        Arc::new(NodeAccess::new(self.clone(), node))
    }

    /// A fast and healthy bucket with the objects that this one has now.
    pub fn snapshot(&self) -> Self {
        let state = self.state();
        let copy = Self::default();
        copy.state().objects.stored.clone_from(&state.objects.stored);
        copy.state().may_lack_records = state.may_lack_records;
        copy
    }

    /// The size of all objects.
    pub fn bytes(&self) -> usize {
        self.state().objects.stored.values().map(Bytes::len).sum()
    }

    /// The number of objects.
    pub fn objects(&self) -> usize {
        self.state().objects.stored.len()
    }

    /// Forgets the names of deleted objects. Only the check of a frozen backup leader needs them.
    pub fn forget_deleted(&self) {
        self.state().objects.deleted.clear();
    }

    /// The names of the manifests, the oldest first.
    pub fn manifests(&self) -> Vec<String> {
        let state = self.state();
        let names = state.objects.stored.keys();
        names.filter(|name| manifest_number(name).is_some()).cloned().collect()
    }

    /// Loses, cuts or flips any object, and returns its name.
    pub fn damage_any(&self) -> Option<String> {
        let name = self.state().objects.stored.keys().choose(&mut rand::rng())?.clone();
        self.damage(name)
    }

    /// The same for one of the last manifests.
    pub fn damage_manifest(&self) -> Option<String> {
        let recent = self.manifests().into_iter().rev().take(RECENT_MANIFESTS);
        self.damage(recent.choose(&mut rand::rng())?)
    }

    fn damage(&self, name: String) -> Option<String> {
        // Some manifest must stay to tell whose the bucket is.
        let newest = self.manifests().into_iter().skip(1).next_back()?;
        let mut state = self.state();
        state.may_lack_records |= has_records(&name);
        let stored = &mut state.objects.stored;
        let mut bytes = stored.remove(&name)?.to_vec();
        let at = rand::random_range(0..bytes.len());
        match rand::random_range(0..3) {
            // The newest manifest may not have its mirror yet. A restore would rightly report its damage.
            _ if name == newest => return Some(name),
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

fn has_records(name: &str) -> bool {
    name.starts_with("data/")
}
