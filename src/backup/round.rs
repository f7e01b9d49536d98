//! One round of the backup, which collects the changes for one manifest. It reads in this order: log starts, committed
//! offsets, declarations, records.
//!
//! The order matters for a client that consumes one topic and produces to another. Such a client writes its output,
//! then commits its input offsets, and then may delete its input. A round reads in the opposite order. So if a restore
//! point has a commit or a deletion, it also has the output written before it. After a restore, the client may repeat
//! work, but skips none.
//!
//! A partition *lags* if a round could not save it completely. Its unsaved records may be the output of such a client.
//! So the saved log starts and committed offsets of the whole namespace stop advancing. They advance again when the
//! partition catches up, or when it has lagged for the backup's retention time (`KEEP`). Other namespaces are not
//! affected.

mod adoption;
mod committed_offsets;
mod given_up;
mod leaders;

pub(crate) use leaders::upload_on_leaders;

use crate::chain::Chain;
use crate::drops::Drops;
use crate::error::{BackupError, Result, within};
use crate::generated::{
    Lags, Manifest, PartitionAddress, PartitionLag, PartitionUpdate, ReaderQuery, UploadMode, UploadRequest,
    UploadTask, Uploaded,
};
use crate::restore_point::{RestorePoint, SavedPartition};
use crate::{Backup, blocking, declarations};
use bytes::Bytes;
use cluster::catalog::{CatalogState, Topic};
use committed_offsets::RoundOffsets;
use futures::FutureExt;
use leaders::Starts;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{PartitionId, TopicId};
use storage::planted::{self, Bug};

type Topics = BTreeMap<TopicId, Arc<Topic>>;

/// State that one backup round passes to the next, such as the catalog version that is already saved. A round that
/// starts from `Baseline::default()` reads all declarations and all committed offsets.
#[derive(Clone, Copy, Default)]
pub(crate) struct Baseline {
    catalog_version: Option<u64>,
    /// The token that the last complete round passed to [`broker::LedRange::changed_readers`]. With it, the next round
    /// reads only the readers that have changed since.
    readers_token: u64,
    /// Set if the last backup round found that a partition's log has lost records that the backup has already saved.
    /// The next round then only compares the logs with the backup. It uploads nothing, because it will probably fail
    /// too, and the uploads would be wasted.
    has_diverged: bool,
}

pub(crate) struct Round {
    pub changes: Manifest,
    /// Why the round is incomplete; `None` if it is complete.
    pub problem: Option<BackupError>,
    /// Partitions in which compaction may have removed a tombstone before the backup saved it. Their backup stays
    /// incomplete until the whole partition is uploaded again.
    pub overtaken: Vec<PartitionAddress>,
    pub drops: Drops,
}

impl Round {
    /// Runs the reads and uploads of a backup round, and returns the round's changes to the restore point. On success,
    /// `baseline` has been updated as if these changes were saved. The caller must therefore apply them to the restore
    /// point, or the two would disagree.
    pub async fn collect(backup: &Backup, chain: &Chain, baseline: &mut Baseline, overwrites: bool) -> Result<Self> {
        let point = &chain.point;
        let clock_ms = backup.broker.now_ms();
        let catalog = current_catalog(backup).await?;
        let partitions = topics_to_save(&catalog)
            .values()
            .flat_map(|topic| PartitionAddress::all_of(topic))
            .collect();
        let starts = leaders::read_starts(backup, partitions).boxed().await;
        let query = ReaderQuery {
            range: 0,
            since: baseline.readers_token,
            token: rand::random(),
        };
        let (mut committed_offsets, catalog) =
            RoundOffsets::read_with_catalog(backup, catalog, point, query, &starts.failed_ranges)
                .boxed()
                .await?;

        let topics = topics_to_save(&catalog);
        let mut changes = Manifest {
            header: chain.next_header(&catalog, clock_ms),
            ..Manifest::default()
        };
        if !overwrites && changes.header.incarnation != point.header.incarnation {
            return Err(BackupError::diverged(
                "this store, or a copy that has written to its bucket, was recovered by force",
            ));
        }
        if baseline.catalog_version != Some(catalog.version()) {
            if !overwrites && !catalog.follows(&point.declarations) {
                return Err(BackupError::diverged("the backup has topics that the store has lost"));
            }
            if !overwrites && let Some(topic) = point.undone_drop(&catalog) {
                let name = topic.full_name();
                return Err(BackupError::diverged(format!("the drop of {name} was undone")));
            }
            changes.declarations = changed_declarations(point, catalog.clone()).await?;
        }

        let mut drops = Drops::close(backup, &catalog, &starts.failed_ranges).boxed().await;
        drops.add_to(&mut changes, point, &catalog);
        let adopted = adoption::find(chain, &catalog, &topics, &mut committed_offsets)
            .boxed()
            .await?;
        adoption::add_to(&mut changes, &adopted);
        let mut tasks = plan_uploads(chain, &topics, &adopted);
        let given_up = given_up::exclude(&mut tasks, &mut changes, &topics, overwrites);
        let mode = if overwrites {
            UploadMode::Overwrite
        } else if baseline.has_diverged {
            UploadMode::Compare
        } else {
            UploadMode::Append
        };
        let mut uploaded = upload(backup, chain, &topics, &tasks, &starts, mode).boxed().await;
        baseline.has_diverged = uploaded.diverged.is_some();
        if let Some(partition) = uploaded.diverged {
            return Err(BackupError::diverged(format!(
                "the backup has records that {partition} has lost, or a deletion that was undone there"
            )));
        }
        if planted::has(Bug::ReadsOffsetsLast) {
            committed_offsets = RoundOffsets::read(backup, &catalog, point, query, &starts.failed_ranges)
                .boxed()
                .await;
        }

        // Read the store version again, because it may have risen during the backup round. Never record a lower version
        // than the previous manifest did, even if a forced recovery has rolled the catalog back.
        let store_version = backup.broker.catalog().view().store_version();
        changes.header.store_version = store_version.max(point.header.store_version);
        changes.header.term = changes.header.term.max(uploaded.term);
        uploaded.lags.extend(committed_offsets.failed_queues());
        for partition in &given_up {
            uploaded.note_lag(*partition, None);
        }
        drops.note_lags(&mut uploaded, &mut committed_offsets.failed_group_scopes);
        let elapsed_ms = changes.header.elapsed_ms;
        changes.lags = Lags::after(point, &catalog, &topics, uploaded.lags.clone(), elapsed_ms);
        let waiting = waiting_topics(&changes, &catalog);
        let deleted_unsaved = add_updates(&mut changes, uploaded.updates, &tasks, &waiting);
        // These lags are known only after `waiting`, which needs all the others.
        if !deleted_unsaved.is_empty() {
            uploaded.lags.extend(deleted_unsaved);
            changes.lags = Lags::after(point, &catalog, &topics, uploaded.lags, elapsed_ms);
        }
        changes.lags.group_scopes = std::mem::take(&mut committed_offsets.failed_group_scopes);
        let why = starts
            .problem
            .or(uploaded.problem)
            .or_else(|| committed_offsets.problem.take());
        if changes.lags.is_empty() || !planted::has(Bug::PartialSavesNoOffsets) {
            committed_offsets.add_to(&mut changes, point, &catalog, &waiting);
        }

        baseline.catalog_version = Some(catalog.version());
        let problem = if changes.lags.is_empty() {
            changes.header.complete_ms = Some(changes.header.time_ms);
            changes.header.complete_clock_ms = Some(clock_ms);
            baseline.readers_token = query.token;
            None
        } else {
            Some(match (why, given_up.first()) {
                (Some(why), _) => BackupError::Unavailable(why),
                (None, Some(partition)) => given_up::problem(partition, &topics),
                (None, None) => BackupError::unavailable("the leader of a partition has changed"),
            })
        };
        Ok(Self {
            changes,
            problem,
            drops,
            overtaken: uploaded.overtaken,
        })
    }

    /// Whether writing a manifest for this backup round would change the restore point `point`.
    pub fn adds_to(&self, point: &RestorePoint) -> bool {
        let changes = &self.changes;
        let completes = self.problem.is_none() && point.header.complete_ms != Some(point.header.time_ms);
        let has_committed_offsets = !changes.readers.is_empty() || !changes.queue_starts.is_empty();
        let has_content = changes.declarations.is_some() || !changes.partitions.is_empty() || has_committed_offsets;
        let has_drops = !changes.closed.is_empty() || !changes.released.is_empty();
        completes || has_content || has_drops || changes.lags != point.lags || changes.header.keep != point.header.keep
    }
}

pub(crate) fn topics_to_save(catalog: &CatalogState) -> Topics {
    let kept = catalog.kept_topics().map(|kept| &kept.topic);
    catalog
        .topics()
        .chain(kept)
        .map(|topic| (topic.id, topic.clone()))
        .collect()
}

/// Returns the catalog after a read barrier, so it has every change committed before the call. Fails unless this member
/// leads the catalog.
pub(crate) async fn current_catalog(backup: &Backup) -> Result<Arc<CatalogState>> {
    let catalog = backup.broker.catalog();
    let limit = catalog.timing().synced_response();
    within(limit, "the catalog", catalog.confirm_leadership()).await?;
    Ok(catalog.view())
}

async fn changed_declarations(point: &RestorePoint, catalog: Arc<CatalogState>) -> Result<Option<Bytes>> {
    let before = point.declarations.clone();
    blocking(move || {
        let now = catalog.to_saved();
        Ok((now != before).then(|| declarations::encode(&now)))
    })
    .await
}

/// Returns an upload task for each partition of `topics`, which tells the partition's leader what is already saved.
fn plan_uploads(
    chain: &Chain,
    topics: &Topics,
    adopted: &BTreeMap<PartitionId, SavedPartition>,
) -> BTreeMap<PartitionId, UploadTask> {
    let mut tasks = BTreeMap::new();
    for topic in topics.values() {
        let saved = if chain.point.has_topic(topic) {
            &chain.point.partitions
        } else {
            adopted
        };
        for partition in PartitionAddress::all_of(topic) {
            tasks.insert(
                partition.id(),
                UploadTask::new(topic, partition, saved.get(&partition.id())),
            );
        }
    }
    tasks
}

async fn upload(
    backup: &Backup,
    chain: &Chain,
    topics: &Topics,
    tasks: &BTreeMap<PartitionId, UploadTask>,
    starts: &Starts,
    mode: UploadMode,
) -> Uploaded {
    let mut ready = Vec::new();
    let mut failed = Vec::new();
    for (id, task) in tasks {
        // `starts` has each partition's log start from the beginning of this backup round. If the query for it failed,
        // count the partition's upload as failed. A partition that was created during the round has no entry, and uses
        // the log start in its task.
        match starts.offsets.get(id).copied().unwrap_or(Some(task.start)) {
            Some(start) => ready.push((
                task.partition,
                UploadTask {
                    start: start.max(task.start),
                    needs_comparison: (mode != UploadMode::Append || chain.uncompared.contains(id)).then_some(true),
                    ..*task
                },
            )),
            None => failed.push(task.partition),
        }
    }
    let context = chain.upload_context(topics.values());
    let request = |tasks| UploadRequest {
        context: context.clone(),
        tasks,
        mode: mode.into(),
    };
    let mut uploaded = upload_on_leaders(backup, ready, request).await;
    failed
        .into_iter()
        .for_each(|partition| uploaded.note_lag(partition, None));
    uploaded
}

/// The topics in namespaces where some partition is not completely backed up. The backup must not advance their saved
/// log starts and committed offsets. Otherwise, after a restore, an application that reads one topic and writes another
/// could skip input records whose output was not saved.
fn waiting_topics(changes: &Manifest, catalog: &CatalogState) -> BTreeSet<TopicId> {
    let horizon_ms = changes.header.keep.horizon_ms(changes.header.elapsed_ms);
    let waits = |topic: &&Arc<Topic>| changes.lags.since_ms(topic.namespace.0) > Some(horizon_ms);
    catalog.topics().filter(waits).map(|topic| topic.id).collect()
}

/// Adds the results of the uploads to the manifest `changes`. `waiting` lists the topics whose namespace is not
/// completely backed up. Their saved log starts do not advance.
///
/// Returns each partition of a `waiting` topic that lost all its unsaved records to a deletion before the upload. The
/// caller marks the backup of these partitions as incomplete.
fn add_updates(
    changes: &mut Manifest,
    updates: Vec<PartitionUpdate>,
    tasks: &BTreeMap<PartitionId, UploadTask>,
    waiting: &BTreeSet<TopicId>,
) -> Vec<PartitionLag> {
    let mut lags = Vec::new();
    for mut update in updates {
        let Some(task) = tasks.get(&update.partition()) else {
            continue;
        };
        if waiting.contains(&update.partition().topic) && !update.is_forced() {
            if update.runs.is_empty() && update.start > task.saved_end {
                lags.push(PartitionLag {
                    topic: update.topic,
                    index: update.index,
                    complete_ms: None,
                    end: Some(update.start),
                });
            }
            update.start = task.saved_start;
        }
        if update.start != task.saved_start || !update.runs.is_empty() || update.is_whole() {
            changes.partitions.push(update);
        }
    }
    lags
}
