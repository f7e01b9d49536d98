//! `tessaridb give-up`: removes damaged batches from the last replica of a partition. Their offsets become a gap, as
//! after a compaction.

use crate::commands::check::{open_files, stored_catalog};
use crate::config::{Config, GiveUp};
use crate::data_dir::DataDir;
use crate::data_dir::open::Storage;
use crate::{StoreSettings, runtime, settings};
use anyhow::{Context, bail, ensure};
use backup::{SavedOffsets, find_saved, open_bucket};
use partition_log::{Offset, PartitionLog, RepairStart};
use ql::ast::TopicName;
use std::ops::Range;
use std::sync::Arc;
use storage::fs::Overlay;
use storage::ids::PartitionId;

/// Removes the damaged batches within the offsets that `what` names, by rewriting their segments. Returns one line for
/// each change.
///
/// # Errors
/// Nothing is changed in these cases:
///
/// * The data directory is too damaged for a node to start from it.
/// * The partition is not stored in the data directory.
/// * One of the segments to rewrite also has damaged batches outside of the named offsets.
pub fn give_up(config: &Config, what: &GiveUp) -> anyhow::Result<Vec<String>> {
    let data_dir = DataDir::claim_existing(&what.path)?;
    runtime()?.block_on(give_up_in(&data_dir, &settings::store(config, &data_dir.dir), what))
}

/// Like [`give_up`], for a data directory on any file system.
pub async fn give_up_in(data_dir: &DataDir, settings: &StoreSettings, what: &GiveUp) -> anyhow::Result<Vec<String>> {
    let mut report = Vec::new();
    // Do a dry run on a copy-on-write overlay first, so that the data directory stays unchanged if the command fails.
    let view: Arc<dyn storage::fs::FileSystem> = Arc::new(Overlay::new(data_dir.files.clone()));
    for files in [view, data_dir.files.clone()] {
        let storage = open_files(files, &data_dir.dir, settings).await?;
        let rewritten = remove_damaged(&storage, what).await;
        storage.close().await;
        report = rewritten?;
        ensure!(!report.is_empty(), "nothing is damaged at these offsets");
    }
    Ok(report)
}

/// Removes the damaged batches within the offsets that `what` names, and checks whether the backup has their records.
/// Returns the lines of the report.
async fn remove_damaged(storage: &Storage, what: &GiveUp) -> anyhow::Result<Vec<String>> {
    let catalog = stored_catalog(storage)?;
    // Also look among the dropped topics that stay on disk until the backup has saved them. The backup can't save such
    // a topic until its damaged batches are removed.
    let kept = catalog.kept_topics().map(|kept| &kept.topic);
    let topic = catalog
        .topics()
        .chain(kept)
        .find(|topic| topic.full_name() == what.topic);
    let topic = topic.with_context(|| format!("there is no topic {}", what.topic))?;
    let log = storage.logs.get(PartitionId::new(topic.id.0, what.partition));
    let log = log.with_context(|| format!("the data directory has no records of partition {}", what.partition))?;
    let name = TopicName::of_full_name(&what.topic).context("the topic needs its full name")?;
    let mut report = Vec::new();
    for gap in rewrite(&log, Offset(what.from)..Offset(what.to + 1), &mut report)? {
        let offsets = format!("offsets {} to {}", gap.start, gap.end - 1);
        match &what.bucket {
            Some(url) => match find_saved(open_bucket(url)?, topic, what.partition, gap.start.0..gap.end.0).await {
                Ok(saved) if saved.offsets.is_empty() => report.push(format!("the backup lacks {offsets}")),
                Ok(saved) => report.extend(describe_saved(&saved, &name)),
                Err(error) => report.push(format!("can't tell whether the backup has {offsets}: {error}")),
            },
            None if catalog.backup_schedule().is_some() => report.push(format!(
                "the backup may have {offsets}: start the node, and run RESTORE TOPIC {name} AS another name"
            )),
            None => {}
        }
    }
    Ok(report)
}

fn describe_saved(saved: &SavedOffsets, topic: &TopicName) -> impl Iterator<Item = String> {
    saved.offsets.iter().map(move |offsets| {
        format!(
            "the backup has offsets {} to {}: start the node, and run RESTORE TOPIC {topic} AT {} AS another name",
            offsets.start,
            offsets.end - 1,
            saved.point
        )
    })
}

/// Rewrites the segments that have damage within `named`, the offsets that the operator has given up. The new segments
/// leave out the damaged batches. Returns the offsets that were removed.
fn rewrite(
    log: &Arc<PartitionLog>,
    named: Range<Offset>,
    report: &mut Vec<String>,
) -> anyhow::Result<Vec<Range<Offset>>> {
    let mut at = named.start.max(log.log_start());
    let mut lost = Vec::new();
    while at < named.end.min(log.log_end()) {
        let step = log.scrub(at);
        if let Some(shortage) = step.shortage {
            return Err(shortage.into());
        }
        if step.damage.is_some() {
            let RepairStart::Begun(mut repair) = log.begin_repair(at)? else {
                bail!("no checkpoint covers offset {at}");
            };
            let gaps = repair.skip_damaged()?;
            for Range { start, end } in &gaps {
                let first = start;
                let last = *end - 1;
                ensure!(
                    named.start <= *start && *end <= named.end,
                    "offsets {first} to {last} are damaged, too, and in the same file: name them as well. \
                     Nothing was changed"
                );
                report.push(format!("gave up offsets {first} to {last}"));
            }
            if gaps.is_empty() {
                report.push(format!("rebuilt the index with offset {at}; no record is lost"));
            }
            repair.commit()?;
            lost.extend(gaps);
        }
        at = step.next;
    }
    Ok(lost)
}
