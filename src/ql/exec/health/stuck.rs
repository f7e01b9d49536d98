//! Operations that make no progress. docs/internals/replication.md lists what each waits for.

use super::{Problem, ProblemCode, Subject, at_most, range_name};
use crate::exec::permissions::StatementPermissions;
use cluster::routes::{MemberStatus, Operation};
use std::time::Duration;

/// Maximum number of stuck operations in the response. Reassignments are listed last, so that they do not crowd out the
/// rest: a single cause can stall the reassignments of all ranges.
const MAX_OPERATIONS: usize = 10;

const REPLICATION_ADVICE: &str = "Check PAUSE MOVES, MOVE RATE, and the disk and log of the member that receives the \
                           replica. If no member can read some records, delete them or drop their topic.";
const REPAIR_ADVICE: &str = "Start all members. The member's log says what it waits for.";
const JOIN_ADVICE: &str = "INFO FOR NODE shows the reason. If the member is not needed, run DROP REPLICA.";
const DRAIN_ADVICE: &str = "Check PAUSE MOVES and MOVE RATE, that all partitions have leaders, and that the other \
                            members have joined, are running and have free disk space.";
const SPLIT_ADVICE: &str = "Some of its partitions may not be served. Start its members, and check their disks.";

pub(super) fn stuck_problems(permissions: &StatementPermissions<'_>, members: &MemberStatus) -> Vec<Problem> {
    let advice = "INFO FOR NODE shows all members and their moves.";
    at_most(
        MAX_OPERATIONS,
        members
            .stuck
            .iter()
            .map(|(operation, time)| problem(permissions, operation, *time)),
        "stuck operation",
        advice,
    )
}

fn problem(permissions: &StatementPermissions<'_>, operation: &Operation, time: Duration) -> Problem {
    let (noun, subject, advice) = match operation {
        Operation::Repair(name) => ("repair", Subject::Member(name.to_string()), REPAIR_ADVICE),
        Operation::Join(name) => ("join", Subject::Member(name.to_string()), JOIN_ADVICE),
        Operation::Drain(name) => ("drain", Subject::Member(name.to_string()), DRAIN_ADVICE),
        Operation::CatchUp(name) => ("catch-up", Subject::Member(name.to_string()), REPLICATION_ADVICE),
        Operation::Split(range) => ("split", Subject::Range(*range), SPLIT_ADVICE),
        Operation::Reassignment(range) => ("reassignment", Subject::Range(*range), REPLICATION_ADVICE),
    };
    let minutes = time.as_secs() / 60;
    let name = match &subject {
        Subject::Range(range) => range_name(permissions, *range),
        other => other.to_string(),
    };
    let what = format!("the {noun} of {name} has made no progress for {minutes} minutes");
    Problem::new(ProblemCode::OperationStuck, subject, what, advice)
}
