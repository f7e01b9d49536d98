//! Bugs that are planted on purpose, to prove that the simulations detect them (feature `testing`). In the product,
//! [`has`] always returns `false`.

use crate::ids::{RangeId, SYSTEM_RANGE};
use crate::machine::{EntryPosition, Payload};

/// A deliberate bug that a simulation can switch on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::VariantArray)]
pub enum Bug {
    /// The write-ahead log reports data as durable too early.
    AckBeforeSync,
    /// A vote is not saved.
    ForgottenVote,
    /// A candidate reports itself as leader before it is elected.
    LeadsUnelected,
    /// Duplicates from an idempotent producer are stored again.
    RepeatsStored,
    /// A replica skips some appends.
    SkippedAppend,
    /// The leader epoch that is stamped on a batch differs between replicas.
    UnevenStamp,
    /// A node that does not lead a partition serves reads from its replica.
    ReadWithoutLeadership,
    /// A leader serves queries for offsets without a read index.
    UnconfirmedOffsets,
    /// A member gives definitive responses from its own catalog without a read index.
    UnconfirmedCatalog,
    /// A member acknowledges a topic's new settings without a write, if its own catalog already has these settings.
    ComparesLocally,
    /// A checkpoint omits the readers' committed offsets.
    UnsavedOffsets,
    /// A node's catalog skips some commands.
    SkippedDeclaration,
    /// A member that succeeds another leader never becomes ready to serve.
    NeverReady,
    /// A member that lost its disk returns under its old id, although it has forgotten its votes.
    OldIdReturns,
    /// The sweeper frees an extent that is still needed.
    SweptExtent,
    /// Compaction keeps the oldest record of a key instead of the newest.
    KeepsOldest,
    /// Reads don't verify the checksums of batches.
    TrustsDisk,
    /// A member removes tombstones without checking with the other replicas.
    DeletesAlone,
    /// A member whose write-ahead log has lost its end goes on under its old id.
    ForgetsQuietly,
    /// A repair leaves out the damaged batches instead of fetching them.
    RepairsWithoutReplica,
    /// The scrubber reads nothing, so it finds no damage.
    IdleScrubber,
    /// A classic group's assignments are not stored, so the next coordinator starts without its members.
    UnsavedGroup,
    /// A member of a KIP-848 group gets partitions that their last owner has not released.
    EarlyAssignment,
    /// The child of a split does not know the producers of its partitions.
    SplitForgetsProducers,
    /// The parent of a split still stores records in the partitions that it has given away.
    SplitKeepsAppending,
    /// A forced recovery keeps the store's incarnation, and bans no member.
    KeepsIncarnation,
    /// A damaged data directory replaces a member, whichever store it belongs to.
    AdoptsAnyDataDir,
    /// A member starts from an old copy of its data directory.
    StartsOutdated,
    /// A replica is given up although the remaining replicas are damaged or can't be written.
    IgnoresRemainingReplicas,
    /// No member offers to relay calls.
    NeverRelays,
    /// A member that was away keeps its client connections, and executes their late requests.
    KeepsTenure,
    /// A leader executes forwarded changes that their sender has given up.
    IgnoresTickets,
    /// An expired lease starts no election, and ends no wait for the silent member.
    WaitsForSilentLeader,
    /// The backup leader confirms a manifest without checking that its predecessor is still in the bucket.
    SkipsFence,
    /// A round of the backup reads the committed offsets after the records.
    ReadsOffsetsLast,
    /// A round of the backup reads the starts of the logs after their ends.
    ReadsStartsLast,
    /// A dropped topic is deleted before the backup has saved it.
    DropsUnsaved,
    /// An upload that can't be finished forgets the runs that it has uploaded, and leaves its objects in the bucket.
    DiscardsProgress,
    /// A partial round of the backup saves no committed offsets.
    PartialSavesNoOffsets,
    /// No restore point expires while the rounds of the backup are partial.
    PartialNeverExpires,
    /// A manifest that is lost or damaged is not read from its mirror.
    TrustsManifests,
    /// A restored topic does not adopt the objects that it was restored from.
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
    /// A fetch session misses a change between two of its fetches.
    LostWakeup,
    /// A follower treats the end of its own replica as the end of the partition.
    TrustsOwnEnd,
    /// A follower serves records without knowing whether the leader has deleted them.
    TrustsOwnStart,
    /// A tombstone's retention starts with the compaction of one replica, although another replica still has the
    /// deleted value.
    TombstoneExpiresAlone,
}

/// Whether this process has the bug.
#[cfg(not(feature = "testing"))]
#[inline(always)]
pub const fn has(_bug: Bug) -> bool {
    false
}

/// The bug that this process has: its discriminant plus one, or 0 for no bug.
#[cfg(feature = "testing")]
static PLANTED: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Plants a bug into this process for good.
#[cfg(feature = "testing")]
pub fn plant(bug: Bug) {
    PLANTED.store(bug as u8 + 1, std::sync::atomic::Ordering::Relaxed);
}

/// Whether this process has the bug.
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
