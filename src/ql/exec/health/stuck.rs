//! Operations that make no progress. docs/internals/replication.md lists what each waits for.

use super::{Problem, WARNING, at_most};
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

pub(super) fn stuck_problems(members: &MemberStatus) -> Vec<Problem> {
    let advice = "INFO FOR NODE shows all members and their moves.";
    at_most(
        MAX_OPERATIONS,
        members.stuck.iter().map(problem),
        "stuck operation",
        advice,
    )
}

fn problem((operation, time): (&Operation, &Duration)) -> Problem {
    let (noun, subject, advice) = match operation {
        Operation::Repair(name) => ("repair", format!("member {name}"), REPAIR_ADVICE),
        Operation::Join(name) => ("join", format!("member {name}"), JOIN_ADVICE),
        Operation::Drain(name) => ("drain", format!("member {name}"), DRAIN_ADVICE),
        Operation::CatchUp(name) => ("catch-up", format!("member {name}"), REPLICATION_ADVICE),
        Operation::Split(range) => ("split", format!("range {range}"), SPLIT_ADVICE),
        Operation::Reassignment(range) => ("reassignment", format!("range {range}"), REPLICATION_ADVICE),
    };
    let minutes = time.as_secs() / 60;
    let what = format!("the {noun} of {subject} has made no progress for {minutes} minutes");
    Problem::new(WARNING, &subject, what, advice)
}
