//! Reports topics whose plain name is the full name of another topic.

use super::{MAX_GROUPS, Problem, ProblemCode, Subject, at_most};
use crate::exec::permissions::StatementPermissions;
use auth::AccessTarget;
use cluster::catalog::{Scope, Topic};

pub(super) fn name_problems(permissions: &StatementPermissions<'_>) -> Vec<Problem> {
    let state = permissions.state;
    let problem = |topic: &Topic| {
        let names = permissions
            .names
            .for_scope(state, Scope::Database(topic.database), permissions.access.user());
        let hidden = names.hidden_topic(state, &topic.name)?;
        // The users of another team's database can't see the hidden topic, so the name has one meaning for them.
        let is_shared = permissions.names.short_name(topic).is_some() || hidden.database == topic.database;
        (is_shared && permissions.sees(AccessTarget::Topic(topic))).then(|| {
            let Topic {
                name,
                namespace_name,
                database_name,
                ..
            } = topic;
            let what = format!(
                "the topic `{name}` in {namespace_name}.{database_name} hides the topic with the full name {name}"
            );
            let advice = "Kafka clients get the topic with the plain name. Keep one of the two, and drop the other.";
            Problem::new(
                ProblemCode::NameAmbiguous,
                Subject::Topic(topic.full_name()),
                what,
                advice,
            )
        })
    };
    let problems = state
        .topics()
        .filter(|topic| topic.name.contains('.'))
        .filter_map(|topic| problem(topic));
    at_most(
        MAX_GROUPS,
        problems,
        "ambiguous name",
        "They appear here when these are resolved.",
    )
}
