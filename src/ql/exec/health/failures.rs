//! Background transfers, repairs and moves that keep failing for the same reason.

use super::{Problem, ProblemCode, Subject};
use crate::exec::members::ObservedMember;
use cluster::liveness::Liveness;

const ADVICE: &str = "The member keeps trying, with longer pauses. Remove the cause that the reason names. If no \
                      member can read some records, delete them or drop their topic.";

/// The failures that the members report. `names` knows the name of each node.
pub(super) fn failure_problems(members: &[ObservedMember], names: &Liveness) -> Vec<Problem> {
    let mut problems = Vec::new();
    for member in members {
        let name = member.member.label().unwrap_or("this node");
        for failure in member.load.iter().flat_map(|load| &load.repeated_failures) {
            let what = format!(
                "{name} has failed {} times to {}: {}",
                failure.count, failure.work, failure.reason
            );
            problems.push(Problem::new(
                ProblemCode::RepeatedFailure,
                Subject::member(member.member.label()),
                names.with_names(what),
                ADVICE,
            ));
        }
    }
    problems
}
