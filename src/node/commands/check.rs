//! `tessaridb check`: verifies the data directory of a stopped node. It runs the node's own recovery on a
//! copy-on-write view, so nothing is changed.

use crate::config::Config;
use crate::data_dir::adoption;
use crate::data_dir::open::{Damaged, Storage, is_disk_error, mark_damage};
use crate::data_dir::{DataDir, existing_node_id};
use crate::{StoreSettings, runtime, settings};
use broker::replay_trims;
use cluster::catalog::{CatalogMachine, CatalogState};
use partition_log::PartitionLog;
use std::path::Path;
use std::sync::Arc;
use storage::fs::{FileSystem, Overlay};
use storage::ids::SYSTEM_RANGE;

/// Verifies every file of a data directory. Returns one line for each fault.
///
/// # Errors
/// The data directory is in use, has no store or a newer store version, or can't be read.
pub fn check(config: &Config, dir: &Path) -> anyhow::Result<Vec<String>> {
    let data_dir = DataDir::claim_existing(dir)?;
    runtime()?.block_on(check_in(&data_dir, &settings::store(config, dir)))
}

/// Like [`check`], for a data directory on any file system.
pub async fn check_in(data_dir: &DataDir, settings: &StoreSettings) -> anyhow::Result<Vec<String>> {
    let store_file = adoption::verify(&*data_dir.files, &data_dir.dir).map_err(|error| error.to_string());
    let mut faults = Vec::from_iter(store_file.err());
    match open_view(data_dir, settings).await {
        Ok(storage) => {
            let found = stored_faults(&storage);
            storage.close().await;
            faults.extend(found?);
        }
        Err(error) if error.is::<Damaged>() => faults.push(format!("{error:#}")),
        Err(error) => return Err(error),
    }
    Ok(faults)
}

/// Whether the data directory has damage that would prevent a node from starting from it.
pub(crate) async fn is_damaged(data_dir: &DataDir, settings: &StoreSettings) -> bool {
    match open_view(data_dir, settings).await {
        Ok(storage) => {
            storage.close().await;
            false
        }
        Err(error) => error.is::<Damaged>(),
    }
}

async fn open_view(data_dir: &DataDir, settings: &StoreSettings) -> anyhow::Result<Storage> {
    let opened = open_files(Arc::new(Overlay::new(data_dir.files.clone())), &data_dir.dir, settings).await;
    // The files are opened through a copy-on-write overlay, which never writes to the disk. So any disk error comes
    // from a read, and counts as damage.
    opened.map_err(|error| {
        if is_disk_error(&error) {
            error.context(Damaged)
        } else {
            error
        }
    })
}

/// Opens the files of a stopped node.
pub(crate) async fn open_files(
    files: Arc<dyn FileSystem>,
    dir: &Path,
    settings: &StoreSettings,
) -> anyhow::Result<Storage> {
    let node = existing_node_id(&*files, dir).map_err(mark_damage)?;
    Storage::open(files, dir, node, settings, None).await
}

/// Applies the system range's whole local log, and returns the resulting catalog. Also replays the record deletions
/// that each data range has logged since its last checkpoint.
pub(crate) fn stored_catalog(Storage { host, meta, logs }: &Storage) -> anyhow::Result<CatalogState> {
    let mut catalog = CatalogMachine::open(meta.clone())?;
    host.apply_all(SYSTEM_RANGE, &mut catalog)?;
    replay_trims(host, meta, logs)?;
    Ok(catalog.state().clone())
}

/// Lists the damage that does not prevent a start: damaged lists of extents, and damaged partition logs.
fn stored_faults(storage: &Storage) -> anyhow::Result<Vec<String>> {
    let catalog = stored_catalog(storage)?;
    let damaged_lists = storage.host.extents().verify_lists();
    let mut faults: Vec<String> = damaged_lists.values().map(ToString::to_string).collect();
    for log in storage.logs.all() {
        faults.extend(partition_faults(&log, &catalog));
    }
    Ok(faults)
}

fn partition_faults(log: &PartitionLog, catalog: &CatalogState) -> Vec<String> {
    let id = log.id();
    let (mut from, end) = log.bounds();
    let mut faults = Vec::new();
    // Skip a partition whose topic was dropped, because its files are about to be deleted.
    let Some(topic) = catalog.topic_by_id(id.topic) else {
        return faults;
    };
    let hint = if catalog.backup_schedule().is_some() {
        "; the backup may have these records"
    } else {
        ""
    };
    while from < end {
        let step = log.scrub(from);
        if let Some(shortage) = step.shortage {
            faults.push(format!(
                "{}, partition {} was not checked: {shortage}",
                topic.full_name(),
                id.index
            ));
            break;
        }
        if let Some(damage) = step.damage {
            let name = topic.full_name();
            let last = step.next - 1;
            faults.push(format!(
                "{name}, partition {}, offsets {from} to {last}: {damage}{hint}",
                id.index
            ));
        }
        from = step.next;
    }
    faults
}
