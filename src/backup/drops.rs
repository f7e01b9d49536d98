//! Saves dropped topics up to their last records.
//!
//! A dropped topic stays in the catalog and on disk, hidden from clients. A backup round first tells the topic's ranges
//! to refuse further writes (it *closes* the topic), and then uploads it like any other topic. Once a restore point in
//! the bucket has the whole topic, the backup leader verifies its records there. It then removes the topic from the
//! catalog (*releases* it), and its logs are deleted.

mod closed;
mod lookup;
mod verify;

pub(crate) use verify::DropVerifier;

use crate::chain::Chain;
use crate::error::{BackupError, Result, separate_damage, within};
use crate::generated::{
    CloseRequest, CloseResponse, ClosedTopic, Manifest, PartitionAddress, QueueStart, SavedReader,
    TopicCommittedOffsets, Uploaded,
};
use crate::restore_point::RestorePoint;
use crate::{Backup, declarations};
use bytes::Bytes;
use cluster::catalog::{CatalogState, KeptTopic, Namespace, SavedRows, Scope, ScopeKey};
use consumer_groups::group_of_reader;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{RangeId, TopicId};

/// One backup round's work on the kept topics: dropped topics that stay on disk until the backup has saved them.
#[derive(Default)]
pub(crate) struct Drops {
    kept: Vec<Arc<KeptTopic>>,
    /// The ranges that have confirmed in this backup round that they accept no more writes to the kept topics.
    closed: BTreeSet<RangeId>,
    /// The namespaces whose coordinator range has not reported its groups' final offsets in this backup round.
    silent_namespaces: Vec<Arc<Namespace>>,
    committed_offsets: BTreeMap<u64, TopicCommittedOffsets>,
    /// The latest append time in each kept topic that has records.
    last_append_ms: BTreeMap<u64, i64>,
}

impl Drops {
    /// Makes the ranges refuse further writes to the dropped topics that are kept for the backup, and collects those
    /// topics' final committed offsets. Skips the ranges that have `failed` in this backup round. Call this before the
    /// round reads the topics' end offsets, so that those are final.
    pub async fn close(backup: &Backup, catalog: &CatalogState, failed: &BTreeSet<RangeId>) -> Self {
        let mut drops = Self {
            kept: catalog.kept_topics().cloned().collect(),
            ..Self::default()
        };
        // Ask the coordinator range of every namespace, because a group of any namespace may have committed offsets in
        // a dropped topic.
        let coordinators: BTreeSet<_> = catalog.namespaces().map(|namespace| namespace.coordinator).collect();
        let mut by_range: BTreeMap<RangeId, Vec<u64>> = BTreeMap::new();
        for kept in &drops.kept {
            for range in kept
                .ranges()
                .union(&coordinators)
                .filter(|range| !failed.contains(range))
            {
                by_range.entry(*range).or_default().push(kept.topic.id.0);
            }
        }
        let calls = by_range.into_iter().map(|(range, topics)| async move {
            let request = CloseRequest { range: range.0, topics };
            Result::Ok((range, backup.call(backup.leader_of(range).await?, request).await?))
        });
        for (range, response) in join_all(calls).await.into_iter().flatten() {
            drops.closed.insert(range);
            for (topic, ms) in response.last_append_ms {
                let latest = drops.last_append_ms.entry(topic).or_insert(ms);
                *latest = ms.max(*latest);
            }
            for (topic, found) in response.topics {
                let committed_offsets = drops.committed_offsets.entry(topic).or_default();
                committed_offsets.readers.extend(found.readers);
                committed_offsets.queue_starts.extend(found.queue_starts);
            }
        }
        if !drops.kept.is_empty() {
            let silent = catalog
                .namespaces()
                .filter(|of| !drops.closed.contains(&of.coordinator));
            drops.silent_namespaces = silent.cloned().collect();
        }
        drops
    }

    fn is_closed(&self, kept: &KeptTopic) -> bool {
        kept.ranges().is_subset(&self.closed)
    }

    /// Updates the dropped topics in the manifest `changes`: adds new ones, updates those whose committed offsets have
    /// changed, and removes those that the catalog no longer keeps.
    ///
    /// Each newly dropped topic gets a timestamp by which a restore can select it. These timestamps must be earlier
    /// than the manifest's time, which is raised by a few milliseconds if necessary.
    pub fn add_to(&mut self, changes: &mut Manifest, point: &RestorePoint, catalog: &CatalogState) {
        for (id, closed) in &point.closed {
            if catalog.kept_topic(*id).is_none_or(|kept| !closed.is(&kept.topic)) {
                changes.released.push(id.0);
            }
        }
        let first_ms = (changes.header.time_ms - 1).max(point.header.time_ms + 1);
        let mut next_ms = BTreeMap::new();
        for kept in &self.kept {
            let topic = &kept.topic;
            let found = self.committed_offsets.remove(&topic.id.0).unwrap_or_default();
            if let Some(saved) = point.closed_topic(topic) {
                changes.closed.extend(saved.updated(found));
                continue;
            }
            let TopicCommittedOffsets { readers, queue_starts } = found;
            // Several topics with this name may have been dropped since the last backup round. Give each its own
            // millisecond, so that a restore can select it by time.
            let time_ms = next_ms.entry(topic.full_name()).or_insert(first_ms);
            changes.closed.push(ClosedTopic {
                topic: topic.id.0,
                uuid: topic.uuid.to_string(),
                name: topic.full_name(),
                time_ms: *time_ms,
                declarations: declarations_of(kept, &readers, point, catalog),
                readers,
                queue_starts,
            });
            *time_ms += 1;
            changes.header.time_ms = changes.header.time_ms.max(*time_ms);
        }
    }

    /// Marks a kept topic as incompletely saved if any of its ranges has not confirmed that writes to it have stopped.
    /// The topic's partitions in those ranges are noted as incomplete in `uploaded`. Its committed offsets may be
    /// incomplete too, so its namespace is added to `failed_group_scopes`. So is each namespace whose coordinator range
    /// has not responded.
    pub fn note_lags(&self, uploaded: &mut Uploaded, failed_group_scopes: &mut Vec<u32>) {
        for kept in self.kept.iter().filter(|kept| !self.is_closed(kept)) {
            for partition in PartitionAddress::all_of(&kept.topic) {
                if !self.closed.contains(&RangeId(partition.range)) {
                    uploaded.note_lag(partition, None);
                }
            }
            failed_group_scopes.push(Scope::Namespace(kept.topic.namespace).key().0);
            uploaded.problem = Some(silence_of(kept));
        }
        for namespace in &self.silent_namespaces {
            let group_scope = Scope::Namespace(namespace.id).key().0;
            if !failed_group_scopes.contains(&group_scope) {
                failed_group_scopes.push(group_scope);
            }
            let name = &namespace.name;
            let problem = format!("dropped topics wait for the committed offsets of the namespace {name}");
            uploaded.problem.get_or_insert(problem);
        }
    }

    /// The kept topics that `point` has saved completely. `point` must be this backup round's restore point, and its
    /// manifest must already be in the bucket. `now_ms` is the round's time.
    pub fn saved_in(&self, point: &RestorePoint, now_ms: i64) -> BTreeSet<TopicId> {
        // Only its coordinator range knows whether another namespace's groups have offsets in a topic. The topic waits
        // for them only as long as the backup promises to restore it.
        let keep_ms = point.header.keep.duration_ms(point.header.elapsed_ms);
        let has_expired = |closed: &ClosedTopic| closed.time_ms.saturating_add_unsigned(keep_ms) <= now_ms;
        let has_offsets =
            |topic| self.silent_namespaces.is_empty() || point.closed_topic(topic).is_some_and(has_expired);
        let closed = self
            .kept
            .iter()
            .filter(|kept| self.is_closed(kept) && has_offsets(&kept.topic));
        closed
            .map(|kept| kept.topic.id)
            .filter(|id| !point.lags.has_topic(*id))
            .collect()
    }

    /// The kept topics whose drop a forced recovery had lost, and which have taken no record since. The backup lists
    /// them already, with at least as many records.
    ///
    /// # Errors
    /// The bucket can't be read, or a range of a topic that the backup lists does not respond.
    pub async fn repeated_in(&self, chain: &Chain) -> Result<BTreeSet<TopicId>> {
        let mut repeated = BTreeSet::new();
        for kept in &self.kept {
            let id = kept.topic.id;
            let Some(earlier) = chain.point.earlier_drop(&kept.topic) else {
                continue;
            };
            if !self.is_closed(kept) {
                return Err(BackupError::Unavailable(silence_of(kept)));
            }
            // The topic took records until its ranges were closed, which may be after the time of the earlier drop.
            // But the first manifest without the topic was begun after that.
            if let Ok((_, next)) = separate_damage(Manifest::read(&chain.bucket, earlier.manifest + 1).await)?
                && self.last_append_ms.get(&id.0) < Some(&next.header.time_ms)
            {
                repeated.insert(id);
            }
        }
        Ok(repeated)
    }
}

fn silence_of(kept: &KeptTopic) -> String {
    let name = kept.topic.full_name();
    format!("a range of the dropped topic {name} does not respond")
}

/// Encodes the declarations that are needed to restore a kept topic. They include its namespace and database, which may
/// have been dropped too.
fn declarations_of(kept: &KeptTopic, readers: &[SavedReader], point: &RestorePoint, catalog: &CatalogState) -> Bytes {
    let mut group_settings = kept.group_settings.clone();
    for reader in readers {
        let Some(group) = group_of_reader(&reader.name) else {
            continue;
        };
        let group_scope = ScopeKey(reader.database).scope();
        let settings = if catalog.has_scope(group_scope) {
            catalog.group_settings(group_scope, group)
        } else {
            point.declarations.group_settings(group_scope, group)
        };
        if !settings.is_empty() {
            group_settings.push(((group_scope, group.to_owned()), settings));
        }
    }
    let rows = SavedRows {
        namespaces: vec![kept.namespace.as_ref().clone()],
        databases: vec![kept.database.as_ref().clone()],
        topics: vec![kept.topic.as_ref().clone()],
        queues: kept.queues.iter().map(|queue| queue.as_ref().clone()).collect(),
        group_settings,
        ..SavedRows::default()
    };
    declarations::encode(&rows.into())
}

impl Backup {
    /// Lets the ranges delete these kept topics.
    pub(crate) async fn release_topics(&self, topics: BTreeSet<TopicId>) -> Result<()> {
        if topics.is_empty() {
            return Ok(());
        }
        within(
            self.broker.timing().synced_response(),
            "the deletion of a dropped topic",
            self.broker.backup.release(topics),
        )
        .await
    }

    /// Serves a `CloseRequest` on the range's leader: stops all writes to the given dropped topics. Returns their final
    /// committed offsets, and the first unfinished offsets of their queues.
    pub(crate) async fn close_topics(&self, request: CloseRequest) -> Result<CloseResponse> {
        let topics = request.topics.into_iter().map(TopicId).collect();
        let led_range = self.confirm_leadership(RangeId(request.range)).await?;
        let limit = self.broker.timing().synced_response();
        within(limit, "a range", led_range.close_topics(&topics)).await?;
        let final_offsets = led_range.final_offsets(&topics, self.broker.catalog());
        let found = within(limit, "the catalog", final_offsets)
            .await?
            .ok_or_else(|| BackupError::unavailable("a dropped topic was deleted"))?;
        let mut response = CloseResponse {
            last_append_ms: found
                .last_append_ms
                .into_iter()
                .map(|(topic, ms)| (topic.0, ms))
                .collect(),
            ..CloseResponse::default()
        };
        for (scope, name, reader) in found.readers {
            for topic in BTreeSet::from_iter(reader.committed_offsets.keys().map(|id| id.topic)) {
                let row = reader.only_in(&[topic].into()).unwrap_or_default().encode().into();
                let committed_offsets = response.topics.entry(topic.0).or_default();
                committed_offsets.readers.push(SavedReader {
                    database: scope.0,
                    name: name.clone(),
                    row,
                });
            }
        }
        for (target, offset) in found.queue_starts {
            let committed_offsets = response.topics.entry(target.topic).or_default();
            committed_offsets.queue_starts.push(QueueStart { target, offset });
        }
        Ok(response)
    }

    /// Waits until the catalog has a kept topic that `before` does not have.
    pub(crate) async fn until_dropped(&self, before: &CatalogState) {
        let find = |now: &CatalogState| {
            now.kept_topics()
                .find(|kept| before.kept_topic(kept.topic.id).is_none())
                .map(drop)
        };
        self.broker.catalog().wait_for(find).await;
    }
}
