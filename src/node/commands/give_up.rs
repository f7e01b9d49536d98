//! `tessaridb give-up`: removes damaged batches from the last copy of a partition. Their offsets become a gap, as after
//! a compaction.

use crate::config::{Config, GiveUp};
use crate::node::commands::check::{open_files, stored_catalog};
use crate::node::folder::Folder;
use crate::node::folder::open::Storage;
use crate::node::{runtime, settings};
use anyhow::{Context, bail, ensure};
use partition_log::{Offset, PartitionLog, RepairStart};
use std::ops::Range;
use std::sync::Arc;
use storage::fs::Overlay;
use storage::ids::PartitionId;

/// Rewrites the damaged segments among the named offsets. Returns one line for each change.
///
/// # Errors
/// The node could not start from its folder, the partition is not stored in it, or a segment with these offsets has
/// damaged batches outside of them. Nothing is changed then.
pub fn give_up(config: &Config, what: &GiveUp) -> anyhow::Result<Vec<String>> {
    let folder = Folder::claim_existing(&what.path)?;
    runtime()?.block_on(async {
        let mut report = Vec::new();
        // The first run changes only a view, so that a refusal leaves the folder as it is.
        let view: Arc<dyn storage::fs::FileSystem> = Arc::new(Overlay::new(folder.files.clone()));
        for files in [view, folder.files.clone()] {
            let storage = open_files(files, &folder.dir, &settings::store(config, &folder.dir)).await?;
            let rewritten =
                partition(&storage, what).and_then(|log| rewrite(&log, Offset(what.from)..Offset(what.to + 1)));
            storage.close().await;
            report = rewritten?;
            ensure!(!report.is_empty(), "nothing is damaged at these offsets");
        }
        Ok(report)
    })
}

fn partition(storage: &Storage, what: &GiveUp) -> anyhow::Result<Arc<PartitionLog>> {
    let catalog = stored_catalog(storage)?;
    let topic = catalog.topics().find(|topic| topic.full_name() == what.topic);
    let topic = topic.with_context(|| format!("there is no topic {}", what.topic))?.id;
    let log = storage.logs.get(PartitionId {
        topic,
        index: what.partition,
    });
    log.with_context(|| format!("the folder has no records of partition {}", what.partition))
}

fn rewrite(log: &Arc<PartitionLog>, named: Range<Offset>) -> anyhow::Result<Vec<String>> {
    let (mut at, mut report) = (named.start.max(log.log_start()), Vec::new());
    while at < named.end.min(log.log_end()) {
        let step = log.scrub(at);
        if step.damage.is_some() {
            let RepairStart::Begun(mut repair) = log.begin_repair(at)? else {
                bail!("no checkpoint covers offset {at}");
            };
            let gaps = repair.skip_damaged()?;
            for Range { start, end } in &gaps {
                let (first, last) = (start, *end - 1);
                ensure!(
                    named.start <= *start && *end <= named.end,
                    "offsets {first} to {last} are damaged, too, and in the same file: name them as well. Nothing was changed"
                );
                report.push(format!("gave up offsets {first} to {last}"));
            }
            if gaps.is_empty() {
                report.push(format!("wrote the index with offset {at} again; no record is lost"));
            }
            repair.commit()?;
        }
        at = step.next;
    }
    Ok(report)
}
