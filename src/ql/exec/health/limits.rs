//! Reports the tenants that are close to a limit. The members measure the usage, and send it in their status reports.

use super::{Problem, ProblemCode, Subject, counted};
use crate::exec::members::ObservedMember;
use crate::exec::permissions::StatementPermissions;
use auth::AccessTarget;
use broker::decode_account;
use cluster::catalog::{Account, CatalogState, Role, Scope};
use proto::{DelayedRetention, StoreLimit};
use std::collections::BTreeMap;
use storage::ids::TopicId;

/// Reports the nearly full shares of the caller, and of the scopes in which the caller may see everything.
pub(super) fn limit_problems(members: &[ObservedMember], permissions: &StatementPermissions<'_>) -> Vec<Problem> {
    let state = permissions.state;
    // Several members or ranges may report the same account.
    let mut fullest = BTreeMap::new();
    for ObservedMember { member, load, .. } in members {
        let name = member.label().unwrap_or("this node");
        for usage in load.iter().flat_map(|load| &load.near_limits) {
            let account = decode_account(usage.account.unwrap_or_default());
            let place = usage.detail.as_ref().map(|detail| format!(" to {name} ({detail})"));
            let key = (account, usage.limit(), place.unwrap_or_default());
            let percent = fullest.entry(key).or_insert(0);
            *percent = usage.percent.max(*percent);
        }
    }
    let problem = |((account, limit, place), percent): ((Account, StoreLimit, String), u64)| {
        let target = AccessTarget::of_scope(state, account.scope())?;
        let is_own = account.user.is_some() && account.user == permissions.access.account().user;
        if !is_own && !permissions.sees_all(target) {
            return None;
        }
        let (noun, advice) = describe(limit, account)?;
        let subject = subject(state, account);
        let user = user_suffix(permissions, account);
        let what = format!("the {subject}{user} uses {percent} % of its limit on {noun}{place}");
        Some(Problem::new(ProblemCode::LimitNearlyReached, subject, what, advice))
    };
    fullest.into_iter().filter_map(problem).collect()
}

/// Reports that a range has recently evicted producers that might still retry a batch.
pub(super) fn eviction_problem(members: &[ObservedMember]) -> Option<Problem> {
    let mut loads = members.iter().flat_map(|member| &member.load);
    loads.any(|load| load.evicts_producers_early).then(|| {
        let what = "idempotent producers were evicted within five minutes of their last write, so their retries may \
                    be stored as duplicates";
        let advice = "Raise --max-producer-pairs on all members, or let applications reuse their producers.";
        Problem::new(ProblemCode::ProducersEvicted, Subject::Store, what.to_owned(), advice)
    })
}

/// Reports the tenants whose topics or groups are missing in the metrics, if the caller may see the whole store.
pub(super) fn series_problems(members: &[ObservedMember], permissions: &StatementPermissions<'_>) -> Vec<Problem> {
    if !permissions.sees_all(AccessTarget::Store) {
        return Vec::new();
    }
    let mut counts = BTreeMap::<Account, (u64, u64)>::new();
    for omitted in members
        .iter()
        .flat_map(|member| &member.load)
        .flat_map(|load| &load.omitted_series)
    {
        let account = decode_account(omitted.account.unwrap_or_default());
        let (topics, groups) = counts.entry(account).or_default();
        // All members leave out the same topics, but each member has its own groups.
        *topics = omitted.topics.max(*topics);
        *groups += omitted.groups;
    }
    let problem = |(account, (topics, groups)): (Account, (u64, u64))| {
        let missing = [counted(topics as usize, "topic"), counted(groups as usize, "group")];
        let missing = Vec::from_iter(missing.into_iter().flatten()).join(" and ");
        let subject = subject(permissions.state, account);
        let user = user_suffix(permissions, account);
        let what = format!("the metrics leave out {missing} of the {subject}{user}");
        let advice = "Delete unused topics and groups, or raise --metrics-max-series on all members.";
        Problem::new(ProblemCode::MetricsLeftOut, subject, what, advice)
    };
    counts.into_iter().map(problem).collect()
}

/// Reports the topics in which records from the future delay retention, if the caller may see them.
pub(super) fn retention_problems(members: &[ObservedMember], permissions: &StatementPermissions<'_>) -> Vec<Problem> {
    let problem = |delay: &DelayedRetention| {
        let topic = permissions.state.topic_by_id(TopicId(delay.topic))?;
        let subject = Subject::Topic(topic.full_name());
        let what = format!(
            "records that are dated in the future delay retention in the {subject} (partition {}, before offset {})",
            delay.partition, delay.end
        );
        let advice = "Check the clocks. The records expire once their leader has run for the whole retention time \
                      without a restart. To free the space sooner, delete them, or set RETAIN BYTES.";
        let is_visible = permissions.sees(AccessTarget::Topic(topic));
        is_visible.then(|| Problem::new(ProblemCode::RetentionDelayed, subject, what, advice))
    };
    members
        .iter()
        .flat_map(|member| &member.load)
        .flat_map(|load| &load.delayed_retention)
        .filter_map(problem)
        .collect()
}

/// The scope of an account, such as `database shop.orders`.
fn subject(state: &CatalogState, account: Account) -> Subject {
    let prefix = state.name_prefix(account.scope());
    let name = prefix.trim_end_matches('.').to_owned();
    match account.scope() {
        Scope::Store => Subject::Store,
        Scope::Namespace(_) => Subject::Namespace(name),
        Scope::Database(_) => Subject::Database(name),
    }
}

/// Names the user of an account, if that user is the caller or the caller owns the user's scope.
fn user_suffix(permissions: &StatementPermissions<'_>, account: Account) -> String {
    let Some(id) = account.user else {
        return String::new();
    };
    let state = permissions.state;
    let user = state.users().find(|user| user.id == id).filter(|user| {
        permissions.access.user().is_none_or(|caller| {
            caller.id == id || caller.role == Role::Owner && state.is_within(user.scope, caller.scope)
        })
    });
    user.map_or_else(|| " (one user)".to_owned(), |user| format!(" (user {})", user.name))
}

/// What a limit counts, and the advice for a tenant that is close to it. `None` for a limit of a newer release.
fn describe(limit: StoreLimit, account: Account) -> Option<(&'static str, &'static str)> {
    Some(match limit {
        StoreLimit::Unspecified => return None,
        StoreLimit::Declarations => (
            "declarations",
            "Drop unused topics, users or grants. At the limit, new ones are refused.",
        ),
        StoreLimit::CommittedOffsets if account.is_for_readers => (
            "positions of named readers",
            "Delete unused readers. At the limit, new readers are refused.",
        ),
        StoreLimit::CommittedOffsets => (
            "committed offsets",
            "Delete unused groups, or lower --offsets-retention-minutes. At the limit, new groups can't commit.",
        ),
        StoreLimit::Queues => (
            "queues",
            "Drop unused queues. At the limit, new queues and new partitions of their topics are refused.",
        ),
        StoreLimit::UnfinishedRecords => (
            "unfinished records of queues",
            "Find the workers that do not acknowledge their records. At the limit, workers get no new records.",
        ),
        StoreLimit::GroupMembers => (
            "groups with members",
            "Stop the consumers that are not needed. At the limit, consumers can't join new groups.",
        ),
        StoreLimit::StorageQuota => (
            "stored records",
            "Lower a topic's retention, or raise the storage quota. At the limit, writes are refused.",
        ),
        StoreLimit::Connections => (
            "connections",
            "Find the client that leaks connections, or raise the port's limit, such as --max-connections, and the \
             limit on open files. At the limit, connections are closed.",
        ),
        StoreLimit::AutoCreatedTopics => (
            "topics for automatic creation",
            "Drop unused topics, or raise --kafka-auto-create-limit. At the limit, no topic is created on first use.",
        ),
        StoreLimit::BackupIndex => (
            "the backup's index",
            "Lower the retention of large topics, or add memory and raise --backup-index-bytes. Beyond the limit, the \
             catalog's leader may run out of memory.",
        ),
        StoreLimit::QuotaEntities => (
            "the number of quotas",
            "Remove unused quotas. At the limit, new ones are refused.",
        ),
    })
}
