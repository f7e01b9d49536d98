//! Finds what one more failure would stop.

use crate::catalog::{CatalogState, MemberPhase};
use crate::routes::MemberStatus;
use std::cell::LazyCell;
use storage::ids::{RangeId, SYSTEM_RANGE};

/// The smallest number of voters that survives a failure.
const MIN_TOLERANT_VOTERS: usize = 3;

/// The ranges, including the system range, that would have no majority of in-sync voters if one more member failed.
///
/// Stores of one or two members and replication factors below three are left out, because they are not meant to survive
/// a failure. So are ranges without a leader, which have stopped already.
pub fn ranges_at_risk(state: &CatalogState, members: &MemberStatus) -> Vec<RangeId> {
    let staying = state.members().filter(|member| member.phase != MemberPhase::Leaving);
    if staying.count() < MIN_TOLERANT_VOTERS {
        return Vec::new();
    }
    let has_no_spare = |range: RangeId, voters: usize| {
        let in_sync = members.in_sync.as_ref().and_then(|ranges| ranges.get(&range));
        in_sync.is_some_and(|in_sync| in_sync.len() <= voters / 2 + 1)
    };
    // This visits all partitions, which a healthy store rarely needs.
    let wanted = LazyCell::new(|| state.replicas_wanted());
    let data = state.ranges().filter(|row| {
        !row.is_empty()
            && has_no_spare(row.id, members.actual_voters(row.id, &row.voters).len())
            && wanted[&row.id] >= state.replicas(None)
    });
    let catalog = has_no_spare(SYSTEM_RANGE, members.catalog_voters.len()).then_some(SYSTEM_RANGE);
    data.map(|row| row.id).chain(catalog).collect()
}
