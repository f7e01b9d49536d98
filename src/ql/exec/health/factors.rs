//! Problems with the replication factor: namespaces that have too few replicas, and drops that wait for a successor.

use super::{Problem, ProblemCode, Subject, at_most};
use cluster::catalog::{CatalogState, Namespace};
use cluster::routes::MemberStatus;
use std::collections::BTreeMap;

/// The maximum number of namespaces in the response.
const MAX_NAMESPACES: usize = 10;

const FACTOR_ADVICE: &str = "Add members with the role serving, and wait until they have copied their replicas. Or \
                             lower the factor with ALTER NAMESPACE .. REPLICATION FACTOR.";
const SUCCESSOR_ADVICE: &str = "Declare a successor with DEFINE REPLICA, or run ALTER REPLICA .. CANCEL DROP. To \
                                accept fewer replicas, run DROP REPLICA .. FORCE.";

pub(super) fn factor_problems(state: &CatalogState, members: &MemberStatus) -> Vec<Problem> {
    let voters: BTreeMap<_, _> = state
        .ranges()
        .map(|row| (row.id, members.actual_voters(row.id, &row.voters).len()))
        .collect();
    // For each namespace: the fewest replicas that any of its partitions has.
    let mut fewest = BTreeMap::new();
    for topic in state.topics() {
        let replicas = topic.partitions.iter().filter_map(|range| voters.get(range).copied());
        let least = fewest.entry(topic.namespace).or_insert(usize::MAX);
        *least = replicas.fold(*least, usize::min);
    }
    let problem = |namespace: &Namespace| {
        // The default factor adapts to the size of the store, so a single node is healthy.
        let factor = usize::from(namespace.replication?);
        let counts = [fewest.get(&namespace.id), voters.get(&namespace.coordinator)];
        let replicas = counts.into_iter().flatten().min().filter(|count| **count < factor)?;
        let subject = Subject::Namespace(namespace.name.clone());
        let what = format!("{subject} has only {replicas} of the {factor} replicas that were declared for it");
        Some(Problem::new(
            ProblemCode::NamespaceUnderReplicated,
            subject,
            what,
            FACTOR_ADVICE,
        ))
    };
    let namespaces = state.namespaces().filter_map(|namespace| problem(namespace));
    let mut problems = at_most(MAX_NAMESPACES, namespaces, "under-replicated namespace", FACTOR_ADVICE);
    let waiting = state.members().filter(|member| {
        state.lacks_successor(member) && member.node.is_some_and(|node| !members.unreachable.contains(&node))
    });
    problems.extend(waiting.filter_map(|member| member.label()).map(|name| {
        let what = format!("{name} was dropped, but keeps its replicas because it has no successor");
        Problem::new(
            ProblemCode::NoSuccessor,
            Subject::Member(name.to_owned()),
            what,
            SUCCESSOR_ADVICE,
        )
    }));
    problems
}
