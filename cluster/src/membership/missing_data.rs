//! Advice for a store whose members run without their data.

use crate::catalog::CatalogState;
use crate::routes::MemberStatus;
use storage::ids::NodeId;

/// Tells the operator how to recover, if members without their data leave the catalog or a data range without a
/// majority. `None` if starting the other members would be enough, or if no replica remains to recover from.
pub fn recovery_advice(state: &CatalogState, members: &MemberStatus) -> Option<String> {
    let has_data = |node: &&NodeId| !members.missing_data.contains_key(node);
    let needs_recovery = |voters: &[NodeId]| (1..=voters.len() / 2).contains(&voters.iter().filter(has_data).count());
    let mut in_use = state.ranges().filter(|row| !row.is_empty());
    let mut names = Vec::from_iter(members.missing_data.keys().map(|node| state.member_name(*node)));
    names.sort();
    let names = names.join(",");
    let command = format!("`tessaridb unsafe-recover DIRECTORY --lost {names}`");
    let steps = if needs_recovery(&members.catalog_voters) {
        format!(
            "stop all members, run {command} on the most up-to-date survivor, and start them again, {names} with \
             nothing in their data directories"
        )
    } else if in_use.any(|row| needs_recovery(&members.actual_voters(row.id, &row.voters))) {
        format!("stop each other member in turn, run {command} there, and start it again")
    } else {
        return None;
    };
    Some(format!(
        "A majority needs the data that is missing on {names}. Put the old files back if they still exist, which loses \
         nothing. Otherwise {steps}. This gives up the records that no survivor has, so first read \
         docs/operate/disasters.md."
    ))
}
