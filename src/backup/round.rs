//! Collects the changes for one manifest: first the positions, then the declarations, then the records.
//!
//! In this order, a point has every record that a consumer had written before it committed one of the point's positions.
//! So a restored pipeline may repeat work, but skips none.

use crate::chain::Chain;
use crate::error::{BackupError, Result, within};
use crate::manifest::{Manifest, QueueStart, SavedReader};
use crate::messages::{BackupRequest, ReaderList, ReaderQuery, UploadRequest, UploadTask, Uploaded};
use crate::peers::SILENCE_TIMEOUT;
use crate::point::{Point, encode_declarations};
use crate::{Backup, IfDiverged, blocking};
use broker::StoredReader;
use broker::queues::{Inspection, QueueError, QueuePartition};
use bytes::Bytes;
use cluster::catalog::CatalogState;
use futures::future::{join_all, try_join, try_join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{DatabaseId, NodeId, RangeId};
use storage::planted::{self, Bug};

/// How much of the store the point has already. The default: nothing is known.
#[derive(Clone, Copy, Default)]
pub(crate) struct Baseline {
    catalog_version: Option<u64>,
    /// See [`broker::LedRange::changed_readers`].
    readers_token: u64,
}

pub(crate) struct Round {
    pub changes: Manifest,
    /// Set if the round is partial. It then has no positions.
    pub problem: Option<String>,
    /// It holds once the changes are applied to the point.
    pub baseline: Baseline,
}

impl Round {
    pub async fn collect(backup: &Backup, chain: &Chain, baseline: Baseline, if_diverged: IfDiverged) -> Result<Self> {
        let point = &chain.point;
        let time_ms = backup.broker.now_ms();
        let token = rand::random();
        let mut readers = changed_positions(backup, point, baseline.readers_token, token).await;

        let catalog = current_catalog(backup).await?;
        let mut header = chain.next_header(&catalog, time_ms);
        let overwrites = if_diverged == IfDiverged::Overwrite;
        if !overwrites && header.incarnation != point.header.incarnation {
            return Err(BackupError::diverged(
                "this store, or a copy that has written to its bucket, was recovered by force",
            ));
        }
        let mut declarations = None;
        if baseline.catalog_version != Some(catalog.version()) {
            if !overwrites && !catalog.follows(&point.declarations) {
                return Err(BackupError::diverged("the backup has topics that the store has lost"));
            }
            declarations = changed_declarations(point, catalog.clone()).await?;
        }

        let request = UploadRequest {
            confirmed: chain.confirmed,
            tasks: catalog.topics().flat_map(|topic| point.tasks(topic)).collect(),
            overwrites,
        };
        let uploaded = upload_on_leaders(backup, request).await;
        if let Some(partition) = uploaded.diverged {
            return Err(BackupError::diverged(format!(
                "the backup has records that {partition} has lost"
            )));
        }
        if planted::has(Bug::ReadsPositionsLast) {
            readers = changed_positions(backup, point, 0, token).await;
        }

        header.term = header.term.max(uploaded.term);
        let mut round = Self {
            changes: Manifest {
                header,
                declarations,
                partitions: uploaded.updates,
                ..Manifest::default()
            },
            problem: uploaded.problem,
            baseline: Baseline {
                catalog_version: Some(catalog.version()),
                ..baseline
            },
        };
        match readers {
            Err(error) => round.problem = Some(error.to_string()),
            Ok(_) if round.problem.is_some() => {}
            Ok((readers, queue_starts)) => {
                round.changes.readers = readers;
                round.changes.queue_starts = queue_starts;
                round.changes.header.complete_ms = Some(time_ms);
                round.baseline.readers_token = token;
            }
        }
        Ok(round)
    }

    /// Whether a manifest would add anything to the point.
    pub fn adds_to(&self, point: &Point) -> bool {
        let changes = &self.changes;
        let completes = self.problem.is_none() && point.header.complete_ms != Some(point.header.time_ms);
        let has_positions = !changes.readers.is_empty() || !changes.queue_starts.is_empty();
        completes || changes.declarations.is_some() || !changes.partitions.is_empty() || has_positions
    }
}

/// The catalog with all earlier changes. Fails unless this member leads it.
pub(crate) async fn current_catalog(backup: &Backup) -> Result<Arc<CatalogState>> {
    let catalog = backup.broker.catalog();
    within(SILENCE_TIMEOUT, "the catalog", catalog.confirm_lead()).await?;
    Ok(catalog.view())
}

async fn changed_declarations(point: &Point, catalog: Arc<CatalogState>) -> Result<Option<Bytes>> {
    let before = point.declarations.clone();
    blocking(move || {
        let now = catalog.to_saved();
        (now != before).then(|| encode_declarations(&now)).transpose()
    })
    .await
}

/// The positions of readers and queues that differ from those of the point.
async fn changed_positions(
    backup: &Backup,
    point: &Point,
    since: u64,
    token: u64,
) -> Result<(Vec<SavedReader>, Vec<QueueStart>)> {
    let catalog = current_catalog(backup).await?;
    let queues = within(SILENCE_TIMEOUT, "a queue", changed_queues(backup, &catalog, point));
    try_join(changed_readers(backup, &catalog, point, since, token), queues).await
}

async fn changed_queues(
    backup: &Backup,
    catalog: &CatalogState,
    point: &Point,
) -> std::result::Result<Vec<QueueStart>, QueueError> {
    let mut targets = Vec::new();
    let mut saved = Vec::new();
    for queue in catalog.queues() {
        for index in catalog
            .topic_by_id(queue.topic)
            .map_or(0..0, |topic| queue.partitions(topic))
        {
            targets.push(QueuePartition::new(queue, index));
            saved.push(point.queue_start(queue, index));
        }
    }
    let answers = backup.broker.queues.inspect(&targets, Inspection::default()).await;
    let mut changed = Vec::new();
    for ((target, saved), answer) in targets.into_iter().zip(saved).zip(answers) {
        match answer.map(|answer| answer.summary.start) {
            Ok(offset) if offset != saved => changed.push(QueueStart { target, offset }),
            Ok(_) | Err(QueueError::Dropped) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(changed)
}

async fn changed_readers(
    backup: &Backup,
    catalog: &CatalogState,
    point: &Point,
    since: u64,
    token: u64,
) -> Result<Vec<SavedReader>> {
    let ranges: BTreeSet<RangeId> = catalog
        .scopes()
        .filter_map(|home| catalog.coordinator_range(home.storage_id()))
        .collect();
    let lists = try_join_all(ranges.iter().map(|range| async move {
        let query = ReaderQuery {
            range: range.0,
            since,
            token,
        };
        backup
            .ask::<ReaderList>(backup.leader_of(*range).await?, BackupRequest::Readers(query))
            .await
    }));
    let lists = lists.await?;
    let deleted = Bytes::from(StoredReader::default().encode());
    let mut rows = BTreeMap::new();
    for (range, list) in ranges.into_iter().zip(lists) {
        if list.is_all {
            let saved = point
                .readers
                .keys()
                .filter(|(database, _)| catalog.coordinator_range(*database) == Some(range));
            rows.extend(saved.map(|key| (key.clone(), deleted.clone())));
        }
        rows.extend(
            list.readers
                .into_iter()
                .map(|reader| ((DatabaseId(reader.database), reader.name), reader.row)),
        );
    }
    rows.retain(|key, row| match point.readers.get(key) {
        Some(saved) => saved.encode() != *row,
        None => !StoredReader::decode(row).is_ok_and(|reader| reader.is_empty()),
    });
    Ok(rows
        .into_iter()
        .map(|((database, name), row)| SavedReader {
            database: database.0,
            name,
            row,
        })
        .collect())
}

/// Sends each task to the leader of its range, and combines the answers.
pub(crate) async fn upload_on_leaders(backup: &Backup, request: UploadRequest) -> Uploaded {
    let UploadRequest {
        confirmed,
        tasks,
        overwrites,
    } = request;
    let mut by_range: BTreeMap<u32, Vec<UploadTask>> = BTreeMap::new();
    for task in tasks {
        by_range.entry(task.range).or_default().push(task);
    }
    let leaders = join_all(by_range.keys().map(|range| backup.leader_of(RangeId(*range)))).await;
    let mut all = Uploaded::default();
    let mut by_leader: BTreeMap<NodeId, Vec<UploadTask>> = BTreeMap::new();
    for (leader, tasks) in leaders.into_iter().zip(by_range.into_values()) {
        match leader {
            Ok(leader) => by_leader.entry(leader).or_default().extend(tasks),
            Err(error) => all.problem = Some(error.to_string()),
        }
    }
    let calls = by_leader.into_iter().map(|(leader, tasks)| {
        backup.ask::<Uploaded>(
            leader,
            BackupRequest::Upload(UploadRequest {
                confirmed,
                tasks,
                overwrites,
            }),
        )
    });
    for answer in join_all(calls).await {
        match answer {
            Ok(uploaded) => {
                all.updates.extend(uploaded.updates);
                all.term = all.term.max(uploaded.term);
                all.problem = all.problem.or(uploaded.problem);
                all.diverged = all.diverged.or(uploaded.diverged);
            }
            Err(error) => all.problem = Some(error.to_string()),
        }
    }
    all
}
