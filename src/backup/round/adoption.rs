//! Lets the backup of a restored topic reuse (adopt) the backup runs that the topic was restored from. The next restore
//! point then has all of the topic's records, without uploading them again. If a coordinator does not respond, the
//! committed offsets are also taken from the restore point that the topic was restored from.

use super::Topics;
use super::committed_offsets::RoundOffsets;
use crate::chain::Chain;
use crate::error::{Result, separate_damage};
use crate::generated::{Adoption, Manifest, PartitionAddress};
use crate::history::read_restore_point;
use crate::restore::restored_readers;
use crate::restore_point::SavedPartition;
use cluster::catalog::CatalogState;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::PartitionId;
use storage::planted::{self, Bug};

/// Finds saved data that the backup can reuse for topics that were restored, but are not backed up yet. Returns the
/// partitions of each such topic as they are saved in its source, the restore point that it was restored from. A topic
/// whose source has expired or is damaged is left out, and is uploaded like a new topic.
///
/// If this backup round could not read the committed offsets of some group scope, also adds that scope's offsets from
/// the source to `committed_offsets`.
pub(super) async fn find(
    chain: &Chain,
    catalog: &CatalogState,
    topics: &Topics,
    committed_offsets: &mut RoundOffsets,
) -> Result<BTreeMap<PartitionId, SavedPartition>> {
    let oldest = chain.point.kept.first().map_or(u64::MAX, |oldest| oldest.number);
    let mut by_manifest: BTreeMap<u64, Vec<_>> = BTreeMap::new();
    for topic in topics.values() {
        if let Some(source) = topic.restored_from
            && source.manifest >= oldest
            && !chain.point.has_topic(topic)
            && !planted::has(Bug::SkipsAdoption)
        {
            by_manifest
                .entry(source.manifest)
                .or_default()
                .push((topic.clone(), source));
        }
    }
    let mut adopted = BTreeMap::new();
    for (number, topics) in by_manifest {
        let Ok(read) = separate_damage(read_restore_point(&chain.bucket, number).await)? else {
            continue;
        };
        for (topic, source) in topics {
            if (read.id.number, read.id.checksum) != (number, source.checksum) {
                continue;
            }
            if !committed_offsets.failed_group_scopes.is_empty() {
                let mut point = read.point.clone();
                point.reopen(source.topic)?;
                committed_offsets.adopt(
                    &chain.point,
                    restored_readers(&point, (source.topic, topic.id), catalog),
                );
            }
            for partition in PartitionAddress::all_of(&topic) {
                let saved = read
                    .point
                    .partitions
                    .get(&PartitionId::new(source.topic.0, partition.index));
                adopted.extend(saved.map(|saved| (partition.id(), saved.clone())));
            }
        }
    }
    Ok(adopted)
}

/// Adds the partitions of restored topics to a manifest, reusing the objects that they were restored from. Also
/// protects these objects from the bucket's clean-up.
pub(super) fn add_to(changes: &mut Manifest, adopted: &BTreeMap<PartitionId, SavedPartition>) {
    changes
        .partitions
        .extend(adopted.iter().map(|(id, saved)| saved.to_update(*id)));
    let objects: BTreeSet<_> = adopted
        .values()
        .flat_map(|saved| &saved.runs)
        .map(|run| run.object)
        .collect();
    if !objects.is_empty() {
        changes.adoptions.push(Adoption {
            manifest: changes.header.number,
            objects: Vec::from_iter(objects),
        });
    }
}
