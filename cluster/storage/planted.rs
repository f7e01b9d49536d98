//! Bugs that are planted on purpose, to prove that the simulations detect them (feature `testing`). In the product,
//! [`has`] always returns `false`.

use crate::ids::{RangeId, SYSTEM_RANGE};
use crate::machine::{EntryPosition, Payload};

/// A deliberate bug that a simulation can switch on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::VariantArray)]
pub enum Bug {
    /// The write-ahead log reports data as durable before it is synced.
    AckBeforeSync,
    /// A vote is not saved.
    ForgottenVote,
    /// A candidate reports itself as leader before it is elected.
    LeadsUnelected,
    /// Duplicates from an idempotent producer are stored again.
    RepeatsStored,
    /// The appends of a merged entry get each other's results.
    SwapsMergedResults,
    /// The write-ahead log waits a minute for appends that it expects to share a sync.
    GathersForLong,
    /// A replica skips some appends.
    SkippedAppend,
    /// The leader epoch that is stamped on a batch differs between replicas.
    UnevenStamp,
    /// A node that does not lead a partition serves reads from its replica.
    ReadWithoutLeadership,
    /// A leader serves queries for offsets without a read barrier.
    UnconfirmedOffsets,
    /// A member answers from its own, possibly outdated copy of the catalog where it should first pass a read barrier.
    UnconfirmedCatalog,
    /// A member reports a change of a topic's settings as done without proposing it, if its own, possibly outdated
    /// catalog already shows these settings.
    ComparesLocally,
    /// A checkpoint omits the readers' committed offsets.
    UnsavedOffsets,
    /// A node's catalog skips some commands.
    SkippedDeclaration,
    /// A member that takes over a range from another leader never becomes ready to serve it.
    NeverReady,
    /// A member that lost its disk returns under its old id, although it has forgotten its votes.
    OldIdReturns,
    /// The sweeper, which frees unused space in old WAL files, frees an extent that is still needed.
    SweptExtent,
    /// Compaction keeps the oldest record of a key instead of the newest.
    KeepsOldest,
    /// Reads don't verify the checksums of batches.
    TrustsDisk,
    /// A member removes tombstones without checking that the other replicas have removed the deleted values.
    DeletesAlone,
    /// A member that has lost the end of its write-ahead log continues under its old node id, as if it had lost
    /// nothing.
    ForgetsQuietly,
    /// A repair leaves out the damaged batches instead of fetching them.
    RepairsWithoutReplica,
    /// The scrubber reads nothing, so it finds no damage.
    IdleScrubber,
    /// A classic group's assignments are not stored, so the next coordinator does not know the group's members.
    UnsavedGroup,
    /// A member of a KIP-848 group gets partitions that their last owner has not released.
    EarlyAssignment,
    /// The child of a split does not know the producers of its partitions.
    SplitForgetsProducers,
    /// The parent of a split still stores records in the partitions that it has given away.
    SplitKeepsAppending,
    /// A forced recovery of the catalog starts no new incarnation, so the members that it left out can come back.
    KeepsIncarnation,
    /// A recovered catalog issues the ids of the ranges and members that it has missed again.
    ReusesIds,
    /// A forced recovery does not complete the drops that its catalog has missed.
    MissesDrops,
    /// A node with a damaged data directory rejoins as a member, without the check that the directory belongs to this
    /// store and to that member.
    AdoptsAnyDataDir,
    /// A member is allowed to start from an outdated copy of its data directory.
    StartsOutdated,
    /// A range drops one of its replicas although the remaining replicas are damaged or can't accept writes.
    IgnoresRemainingReplicas,
    /// A dropped member gives up its votes although its successor has not joined.
    LeavesWithoutSuccessor,
    /// No member offers to relay calls between two members that can't reach each other directly.
    NeverRelays,
    /// A member that was frozen or cut off for longer than a lease keeps its client connections, and executes the stale
    /// requests that wait in them.
    KeepsTenure,
    /// A leader executes a forwarded change although the forwarding member has revoked its ticket.
    IgnoresTickets,
    /// The expiry of a member's lease is ignored: it triggers no election, and requests keep waiting for that silent
    /// member.
    WaitsForSilentLeader,
    /// After writing a manifest, the backup leader does not check that the previous manifest is still in the bucket. It
    /// can thus miss that another store has taken over the bucket.
    SkipsFence,
    /// A round of the backup reads the committed offsets after the records instead of before, so a saved offset can
    /// point beyond the saved records.
    ReadsOffsetsLast,
    /// A round of the backup reads each partition's log start offset after its end offset instead of before, so the
    /// saved start can come from a later moment than the saved end.
    ReadsStartsLast,
    /// A dropped topic is deleted before the backup has saved it.
    DropsUnsaved,
    /// When a backup upload can't be finished, its progress is discarded. The objects that it has already written stay
    /// in the bucket, unused.
    DiscardsProgress,
    /// If a round of the backup fails to save some partitions, it saves no committed offsets, not even those of the
    /// partitions that it did save.
    PartialSavesNoOffsets,
    /// As long as every backup round fails to save some partition, old restore points do not expire.
    PartialNeverExpires,
    /// A manifest is read only from its primary object in the bucket. Its second copy, the mirror, is not used even if
    /// the primary is lost or damaged.
    TrustsManifests,
    /// The backup of a restored topic does not reuse the objects in the bucket from which the topic was restored.
    SkipsAdoption,
    /// A migration from Kafka serves its topics without storing the committed offsets of their groups.
    MigratesNoOffsets,
    /// A queue treats a record whose lock has expired as finished.
    SkipsExpired,
    /// The child of a split begins without the progress of its queues.
    SplitForgetsWindows,
    /// A follower treats each entry that it receives as committed, so its consumers read uncommitted records.
    AppliesUncommitted,
    /// Some appends wake no waiting fetch.
    SilentAppend,
    /// A fetch session misses a change of a partition's log if the change happens between two fetches.
    LostWakeup,
    /// A follower that may lag reports the end of its own replica as the end of the partition, without asking the
    /// leader.
    TrustsOwnEnd,
    /// A follower serves records without knowing whether the leader has deleted them.
    TrustsOwnStart,
    /// A tombstone's retention period starts as soon as one replica has compacted the partition, although another
    /// replica still has the deleted value.
    TombstoneExpiresAlone,
    /// Retention takes a segment to be as old as its last batch, even if the clock was set back before that batch.
    AgesByLastBatch,
    /// A range keeps one entry for each topic that it has ever dropped.
    NeverJoinsSpans,
    /// A lease is renewed only shortly before it expires, so a brief stall costs the lease.
    RenewsLate,
    /// Votes and commits must finish within a lease, however long the syncs take.
    IgnoresSyncTime,
    /// A candidate starts and grants pre-votes while its voters are still syncing their votes.
    InterruptsElections,
    /// A leader that sends slowly, but receives at full speed, is never replaced.
    IgnoresSlowLink,
}

/// Whether this planted bug is switched on. Always false without the feature `testing`.
#[cfg(not(feature = "testing"))]
#[inline(always)]
pub const fn has(_bug: Bug) -> bool {
    false
}

/// The planted bug that is switched on in this process: the discriminant of its `Bug` plus one, or 0 for no bug.
#[cfg(feature = "testing")]
static PLANTED: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Switches a planted bug on for the rest of this process's life.
#[cfg(feature = "testing")]
pub fn plant(bug: Bug) {
    PLANTED.store(bug as u8 + 1, std::sync::atomic::Ordering::Relaxed);
}

/// Whether this planted bug is switched on in this process.
#[cfg(feature = "testing")]
pub fn has(bug: Bug) -> bool {
    PLANTED.load(std::sync::atomic::Ordering::Relaxed) == bug as u8 + 1
}

/// Applies the planted bugs that change an entry before the state machine gets it. Returns `None` if a bug skips the
/// entry.
pub fn tamper(range: RangeId, mut at: EntryPosition, command: Payload) -> Option<(EntryPosition, Payload)> {
    let is_declaration = range == SYSTEM_RANGE;
    let is_append = command.has_records();
    if has(Bug::UnevenStamp) && is_append {
        at.term += rand::random_range(0..2);
    }
    let is_skipped = has(Bug::SkippedAppend) && is_append && rand::random_ratio(1, 100)
        || has(Bug::SkippedDeclaration) && is_declaration && rand::random_ratio(1, 10);
    (!is_skipped).then_some((at, command))
}
