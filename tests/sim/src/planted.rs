//! That each invariant can fail: every planted bug is noticed by the one that it breaks, were it the only one.

use crate::campaign::{self, Job, Ran};
use crate::damage::How;
use crate::invariants::{factor, growth, hiccups};
use crate::plan::backups::{BucketFault, Deletion, LastingFault};
use crate::plan::disasters::{Lag, Loss};
use crate::plan::{Fault, OperatorError, Plan, ageing, disasters, links, pairs};
use parking_lot::Mutex;
use storage::planted::Bug;
use strum::VariantArray;

/// Seeds tried before a bug counts as not noticed. A late DeleteRecords does harm in only a few of a hundred.
const SEEDS: usize = 200;

/// The bug that shows in too few seeds for this search. It breaks the bound on a failover only if five voters with slow
/// disks split the vote many times in a row. Search for it with `--plant InterruptsElections --nodes 5 --seeds N`.
const RARE: Bug = Bug::InterruptsElections;

/// Further harm that a bug must be seen to do, as patterns for `--only`.
const FURTHER_HARM: [(Bug, &str); 4] = [
    // A late DeleteRecords, OffsetCommit and change of a setting.
    (Bug::KeepsTenure, "registers:purged"),
    (Bug::KeepsTenure, "positions"),
    (Bug::KeepsTenure, "registers:Retention"),
    (Bug::UnconfirmedCatalog, "answers:UnknownProducerId"),
];

/// The invariant that must notice a bug.
fn noticed_by(bug: Bug) -> &'static str {
    match bug {
        Bug::AckBeforeSync | Bug::RepeatsStored | Bug::SwapsMergedResults => "acknowledged",
        Bug::SplitForgetsProducers | Bug::SplitKeepsAppending => "answers",
        Bug::ForgottenVote | Bug::LeadsUnelected => "leaders",
        Bug::SkippedAppend | Bug::SweptExtent | Bug::TrustsDisk | Bug::RepairsWithoutReplica => "replicas",
        Bug::KeepsOldest | Bug::DeletesAlone => "compaction",
        Bug::UnevenStamp => "offsets",
        Bug::AppliesUncommitted => "offsets:differs",
        Bug::UnconfirmedOffsets => "watermarks",
        Bug::ReadWithoutLeadership | Bug::TrustsOwnEnd | Bug::LostWakeup => "fetches:acknowledged",
        Bug::TrustsOwnStart => "fetches:deleted",
        Bug::SilentAppend => "wakeups",
        Bug::TombstoneExpiresAlone => "tombstones",
        Bug::AgesByLastBatch => crate::run::clocks::NAME,
        Bug::NeverJoinsSpans => growth::NAME,
        Bug::UnsavedOffsets => "positions",
        Bug::SkippedDeclaration => "catalog",
        Bug::UnconfirmedCatalog | Bug::ComparesLocally => "registers",
        Bug::NeverReady | Bug::GathersForLong => "liveness",
        Bug::OldIdReturns | Bug::ForgetsQuietly | Bug::StartsOutdated => "promises",
        Bug::KeepsIncarnation | Bug::AdoptsAnyDataDir => "identity",
        Bug::ReusesIds => "ids",
        Bug::MissesDrops => "ordinary",
        Bug::IgnoresRemainingReplicas => "majority",
        Bug::LeavesWithoutSuccessor => factor::NAME,
        Bug::NeverRelays => crate::run::links::NAME,
        Bug::IdleScrubber => "scrubbed",
        Bug::SkipsFence => "fence",
        Bug::ReadsOffsetsLast | Bug::ReadsStartsLast => "pipeline",
        Bug::DropsUnsaved => "drops",
        Bug::DiscardsProgress | Bug::PartialNeverExpires => "bounded",
        Bug::PartialSavesNoOffsets | Bug::TrustsManifests => "restores",
        Bug::SkipsAdoption => "restores:End",
        Bug::MigratesNoOffsets => crate::workload::migration::NAME,
        Bug::UnsavedGroup | Bug::EarlyAssignment => "owners",
        Bug::KeepsTenure | Bug::IgnoresTickets => "attempts",
        Bug::WaitsForSilentLeader => "pauses",
        Bug::RenewsLate => hiccups::CALM,
        Bug::IgnoresSyncTime | Bug::InterruptsElections | Bug::IgnoresSlowLink => hiccups::PROGRESS,
        Bug::SkipsExpired | Bug::SplitForgetsWindows => "queues",
    }
}

/// Whether a plan has the faults that a bug needs to show.
fn may_show(bug: Bug, plan: &Plan) -> bool {
    let damages = |suffix, ways: &[How]| {
        plan.has(|fault| {
            matches!(fault, Fault::Damage { damage, .. } if damage.suffix == suffix
            && ways.contains(&damage.how))
        })
    };
    let operator_errors = |wanted| {
        plan.has(|fault| matches!(fault, Fault::OperatorError { operator_error, .. } if *operator_error == wanted))
    };
    let is_absent = |how: fn(&Fault) -> bool| plan.absent.is_some() && plan.has(how);
    let stops_for_damage = plan.has(|fault| matches!(fault, Fault::Damage { damage, .. } if damage.stops));
    match bug {
        Bug::NeverJoinsSpans => plan.ages,
        Bug::ReusesIds | Bug::MissesDrops => plan.disasters.as_ref().is_some_and(|disasters| {
            let first = &disasters.sequence[0];
            first.loss == Loss::Majority && first.lag == Some(Lag::Catalog)
        }),
        Bug::IgnoresSlowLink => plan.slow_uplinks.is_some_and(|slow| !slow.is_everywhere) && plan.extra_lease() > 0,
        // Seeds with a long lease take longer, and no other bug needs one.
        _ if plan.extra_lease() > 0 => false,
        Bug::RenewsLate => plan.hiccups.is_some(),
        Bug::IgnoresSyncTime => plan
            .hiccups
            .as_ref()
            .is_some_and(|hiccups| *hiccups.sync.start() > plan.longest_lease()),
        _ if plan.hiccups.is_some() || plan.slow_uplinks.is_some() => false,
        Bug::AgesByLastBatch => !plan.clock_phases.is_empty(),
        Bug::AckBeforeSync | Bug::ForgottenVote => !plan.power_cuts.is_empty(),
        _ if !plan.clock_phases.is_empty() || !plan.power_cuts.is_empty() => false,
        Bug::NeverRelays => plan.links.as_ref().is_some_and(|links| !links.broken.is_empty()),
        // The pipeline must make a step within the upload of a round.
        Bug::ReadsOffsetsLast | Bug::ReadsStartsLast => {
            plan.backup.deletion == Some(Deletion::Pipeline) && plan.backup.link.latency >= 25
        }
        Bug::PartialSavesNoOffsets | Bug::PartialNeverExpires => plan.backup.lasting == Some(LastingFault::NoLeader),
        Bug::DropsUnsaved | Bug::SkipsAdoption => plan.backup.deletion == Some(Deletion::Drop),
        Bug::MigratesNoOffsets => plan.has_migrators(),
        Bug::DiscardsProgress => plan.backup.lasting == Some(LastingFault::UnreadableBatch),
        Bug::SkipsFence => plan.backup.fault == Some(BucketFault::FrozenBackupLeader),
        // While the original process responds, the members refuse its copy anyway.
        Bug::KeepsIncarnation => plan.episodes.iter().any(|drill| match drill.fault {
            Fault::OperatorError {
                node: copied,
                operator_error: OperatorError::Drill,
            } => plan.has(|fault| matches!(fault, Fault::Kill { node, .. } if *node == copied)),
            _ => false,
        }),
        Bug::AdoptsAnyDataDir => operator_errors(OperatorError::ForeignDataDir),
        Bug::StartsOutdated => operator_errors(OperatorError::OldDataDir) && !plan.reassigns_ranges(),
        Bug::IgnoresRemainingReplicas => match &plan.episodes[..] {
            [first, second] if second.at == first.at + pairs::LATE => matches!(
                (&first.fault, &second.fault),
                (Fault::Kill { node: down, .. }, Fault::Roles { node, .. } | Fault::Replace { node }) if node != down
            ),
            _ => false,
        },
        Bug::LeavesWithoutSuccessor => plan.has(|fault| matches!(fault, Fault::Replace { .. })),
        Bug::KeepsTenure => is_absent(|fault| matches!(fault, Fault::Pause { .. } | Fault::Unplug { .. })),
        Bug::IgnoresTickets | Bug::UnconfirmedCatalog | Bug::ComparesLocally => {
            is_absent(|fault| matches!(fault, Fault::Cut { .. }))
        }
        Bug::UnconfirmedOffsets => is_absent(|fault| matches!(fault, Fault::Stall { .. })),
        Bug::WaitsForSilentLeader | Bug::SilentAppend => plan.absent.is_some(),
        Bug::TombstoneExpiresAlone => {
            plan.promised_tombstone_ms() > 0 && plan.compacted_records.is_none() && plan.absent.is_some()
        }
        _ if plan.is_pair || plan.backup.lasting.is_some() || plan.absent.is_some() => false,
        Bug::TrustsDisk | Bug::RepairsWithoutReplica => damages(".log", &[How::Flipped]),
        Bug::IdleScrubber => damages(".index", &[How::Flipped, How::Cut, How::Removed]),
        Bug::ForgetsQuietly => damages(".wal", &[How::Zeroed]) && stops_for_damage && !plan.reassigns_ranges(),
        Bug::OldIdReturns => plan.has(|fault| matches!(fault, Fault::Wipe { .. })) && !plan.reassigns_ranges(),
        Bug::SplitForgetsProducers | Bug::SplitKeepsAppending | Bug::SplitForgetsWindows => plan.grows,
        // The member must come back behind the log that the others keep.
        Bug::DeletesAlone => {
            plan.keep_bytes < 2048
                && plan.tombstone_ms == 0
                && plan.has(|fault| {
                    matches!(
                        fault,
                        Fault::Roles {
                            lasts: 5_000..11_000,
                            ..
                        }
                    )
                })
        }
        // An entry that a follower has received is lost only if the leader has not synced it either.
        Bug::AppliesUncommitted => {
            let begins_with_blackout = plan
                .episodes
                .first()
                .is_some_and(|first| first.fault == Fault::Blackout);
            begins_with_blackout && plan.slow_sync >= 40
        }
        Bug::GathersForLong => plan.shares_syncs(),
        Bug::SweptExtent => !plan.damages(),
        _ => true,
    }
}

/// Whether every bug is noticed.
pub fn all() -> anyhow::Result<bool> {
    let mut well = true;
    for bug in Bug::VARIANTS.iter().copied().filter(|bug| *bug != RARE) {
        well &= is_noticed(bug, None)?;
    }
    for (bug, harm) in FURTHER_HARM {
        well &= is_noticed(bug, Some(harm))?;
    }
    Ok(well)
}

/// Tries the seeds that may show a bug. `only`: the invariant that must notice it, instead of the usual one.
pub fn is_noticed(bug: Bug, only: Option<&str>) -> anyhow::Result<bool> {
    let wanted = only.unwrap_or_else(|| noticed_by(bug));
    let job = |seed| Job {
        seed,
        nodes: 3,
        plant: Some(format!("{bug:?}")),
        only: Some(wanted.to_owned()),
    };
    let found = Mutex::new(None);
    // Fewer than `SEEDS` plans may have a rare pair of faults, so the search must end with its kind of plan.
    let seeds = match bug {
        Bug::NeverRelays => links::FIRST_SEED..ageing::FIRST_SEED,
        Bug::NeverJoinsSpans => ageing::FIRST_SEED..disasters::FIRST_SEED,
        Bug::ReusesIds | Bug::MissesDrops => disasters::FIRST_SEED..u64::MAX,
        _ => 1..links::FIRST_SEED,
    };
    let seeds = seeds.filter(|seed| may_show(bug, &Plan::new(*seed, 3)));
    let jobs = Vec::from_iter(seeds.take(SEEDS).map(job));
    let count = jobs.len();
    campaign::run(jobs, |ran: &Ran| {
        let noticed = ran.broke.as_deref() == wanted.split(':').next();
        if noticed {
            found.lock().get_or_insert_with(|| ran.clone());
        }
        !noticed
    })?;
    let found = found.into_inner();
    match &found {
        Some(ran) => println!("{bug:?} is noticed: {}", ran.said),
        None => println!("{bug:?} is not noticed by {wanted:?} in {count} seeds"),
    }
    Ok(found.is_some())
}
