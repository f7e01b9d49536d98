//! INFO FOR HEALTH: what is wrong in the store, and what to do about it. docs/operate/operations.md explains more.

mod backups;
mod contents;
mod disks;
mod factors;
mod failures;
mod groups;
mod limits;
mod links;
mod lost_ranges;
mod names;
mod placement;
mod problem;
mod queues;
mod readiness;
mod stuck;

use super::super::value::Value;
use super::Engine;
use super::members::ObservedMember;
use super::permissions::StatementPermissions;
use super::topics::RangeReplicas;
use auth::AccessTarget;
use broker::Broker;
use cluster::membership::{MemberState, recovery_advice};
use cluster::routes::MemberStatus;
use contents::{contents, partitions, range_name};
use problem::{Problem, ProblemCode, Subject};
use proto::MemberLoad;
use std::cmp::Reverse;
use std::time::Duration;

/// A member is reported as slow if its appends take longer than this on average.
const SLOW_APPEND_TIME: Duration = Duration::from_millis(500);
/// A certificate needs attention this long before it expires.
const EXPIRY_WARNING_TIME: Duration = Duration::from_secs(14 * 24 * 60 * 60);
/// The maximum number of groups or queues in each kind of warning.
const MAX_GROUPS: usize = 10;
/// Maximum time to collect the state of groups or queues.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs INFO FOR HEALTH. The result covers only the members, topics and groups that the caller may see.
pub(super) async fn info_health(engine: &Engine, permissions: &StatementPermissions<'_>) -> Value {
    let Engine {
        broker,
        members,
        groups,
        ..
    } = engine;
    let no_majority = broker.routes().members().no_majority.clone();
    let mut not_checked = Vec::new();
    let recovery = recovery_advice(permissions.state, &broker.routes().members());
    let recovery = recovery.as_deref().filter(|_| permissions.sees(AccessTarget::Store));
    let mut problems = partition_problems(broker, permissions, recovery);
    if no_majority.is_none() {
        problems.extend(queues::queue_problems(broker, permissions, &mut not_checked).await);
    }
    let observed = members.observed_members(permissions.state);
    problems.extend(limits::limit_problems(&observed, permissions));
    problems.extend(limits::retention_problems(&observed, permissions));
    problems.extend(limits::series_problems(&observed, permissions));
    let problems_of = |member: &ObservedMember| member_problems(member, no_majority.is_some());
    let mut members: Vec<Problem> = observed.iter().flat_map(problems_of).collect();
    let silence_of = |member| silence_problem(member, permissions, &broker.routes().members(), recovery);
    members.extend(observed.iter().filter_map(silence_of));
    members.extend(readiness::readiness_problems(&observed, &broker.routes().members()));
    members.extend(flag_problems(&observed));
    members.extend(limits::eviction_problem(&observed));
    members.extend(observed_problems(permissions, &broker.routes().members()));
    members.extend(placement::placement_problems(permissions, &broker.routes().members()));
    members.extend(placement::space_problem(
        permissions,
        engine.members.membership.as_ref(),
    ));
    members.extend(factors::factor_problems(permissions.state, &broker.routes().members()));
    members.extend(links::link_problems(permissions.state, &broker.routes().members()));
    members.extend(failures::failure_problems(&observed, broker.forward().liveness()));
    // A range of other tenants does not degrade the caller's part of the store.
    if permissions.sees(AccessTarget::Store) {
        let routes = broker.routes().table();
        members.extend(lost_ranges::range_problems(permissions, &routes, recovery));
        members.extend(lost_ranges::catalog_problem(&routes));
    }
    members.extend(stuck::stuck_problems(permissions, &broker.routes().members()));
    let backup = if no_majority.is_none() {
        backups::status(engine, permissions.state, &mut not_checked).await
    } else {
        None
    };
    members.extend(backup.iter().flat_map(backups::problems));
    members.extend(backups::missing(permissions.state));
    let state = match (&no_majority, problems.is_empty() && members.is_empty()) {
        (Some(_), _) => "down",
        (None, true) => "ok",
        (None, false) => "degraded",
    };
    let mut backup_lag = Value::None;
    let mut backup_scrub_age = Value::None;
    if permissions.sees(AccessTarget::Store) {
        let scheduled = permissions.state.backup_schedule().and(backup.as_ref());
        backup_lag = scheduled.map(super::backups::lag).into();
        backup_scrub_age = scheduled
            .and_then(|status| backups::scrub_age(status, broker.now_ms()))
            .into();
        problems.extend(members);
    } else if state == "degraded" && problems.is_empty() {
        let what = "a member or the backup needs attention; only users of the whole store may see why";
        let advice = "Your partitions are not affected so far. Tell the store's operator.";
        problems.push(Problem::new(
            ProblemCode::Hidden,
            Subject::Store,
            what.to_owned(),
            advice,
        ));
    }
    match no_majority {
        Some(missing) => {
            let what = format!("there is no majority, so nothing can be stored: {missing}");
            let advice = "Start the missing members, or repair the network between them. If their data is lost, \
                          continue without them with `tessaridb unsafe-recover`.";
            problems.push(Problem::new(
                ProblemCode::NoMajority,
                Subject::Store,
                what,
                recovery.unwrap_or(advice),
            ));
        }
        // Problems of consumer groups are added only after the store's overall state (ok, degraded or down) is decided,
        // because a lagging consumer does not degrade the store.
        None => problems.extend(groups::group_problems(groups, permissions, broker.now_ms(), &mut not_checked).await),
    }
    problems.extend(names::name_problems(permissions));
    // The worst comes first. Warnings keep their order.
    problems.sort_by_key(|problem| problem.code.min(ProblemCode::PartitionsUnderReplicated));
    let problems = problems.into_iter().map(Value::from);
    Value::object([
        ("backup_lag", backup_lag),
        ("backup_scrub_age", backup_scrub_age),
        (
            "not_checked",
            (!not_checked.is_empty()).then_some(Value::Array(not_checked)).into(),
        ),
        ("problems", Value::Array(problems.collect())),
        ("state", state.into()),
    ])
}

/// `recovery` is the [`recovery_advice`].
fn partition_problems(broker: &Broker, permissions: &StatementPermissions<'_>, recovery: Option<&str>) -> Vec<Problem> {
    let state = permissions.state;
    let routes = broker.routes().table();
    let mut leaderless = Vec::new();
    let mut incomplete = Vec::new();
    for range in state.ranges().map(|row| row.id) {
        let replicas = RangeReplicas::new(range, state, &routes);
        if replicas.leader.is_none() {
            leaderless.push(range);
        } else if replicas.is_under_replicated() {
            incomplete.push(range);
        }
    }
    let mut problems = Vec::new();
    if let Some(partitions) = partitions(permissions, &leaderless) {
        let what = format!("{partitions} without a leader, which clients can't use");
        let advice = "Start the members that do not respond. If their data is lost, continue with the remaining \
                      replicas: `tessaridb unsafe-recover`. If no replica remains, an owner of the store can give up \
                      their ranges.";
        problems.push(Problem::new(
            ProblemCode::PartitionsWithoutLeader,
            Subject::Partitions,
            what,
            recovery.unwrap_or(advice),
        ));
    }
    if let Some(partitions) = partitions(permissions, &incomplete) {
        let what = format!("{partitions} with a replica that is unreachable or behind");
        let advice = "Do not stop another member until the replicas are complete again.";
        problems.push(Problem::new(
            ProblemCode::PartitionsUnderReplicated,
            Subject::Partitions,
            what,
            advice,
        ));
    }
    problems
}

/// Formats a count with its noun, such as `1 partition` or `2 partitions`. Returns `None` for 0.
fn counted(count: usize, noun: &str) -> Option<String> {
    (count > 0).then(|| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
}

/// The first `most` of these problems. If there are more, a further warning counts them.
fn at_most(most: usize, mut problems: impl Iterator<Item = Problem>, noun: &str, advice: &'static str) -> Vec<Problem> {
    let mut listed: Vec<Problem> = problems.by_ref().take(most).collect();
    if let Some(more) = counted(problems.count(), &format!("more {noun}")) {
        listed.push(Problem::new(
            ProblemCode::LeftOut,
            Subject::Store,
            format!("this list leaves out {more}"),
            advice,
        ));
    }
    listed
}

fn member_problems(ObservedMember { member, observed, load }: &ObservedMember, no_majority: bool) -> Vec<Problem> {
    // If the store has no declared members, its only node has no name.
    let name = member.label().unwrap_or("this node");
    let subject = Subject::member(member.label());
    let mut problems = Vec::new();
    let mut report = |code, what, advice| problems.push(Problem::new(code, subject.clone(), what, advice));
    match observed.as_ref().map(|observed| &observed.state) {
        Some(MemberState::Joining(reason)) => {
            let what = format!("{name} has not joined the store{}", because(reason.as_deref()));
            let advice = "Start it. If it is running, check its address, and the certificates between members. If it \
                          is not needed, run DROP REPLICA.";
            report(ProblemCode::MemberJoining, what, advice);
        }
        // Without a majority there are no leaders, and only leaders know how far a member is behind. So do not report
        // this member as catching up. The missing majority is reported separately.
        Some(MemberState::CatchingUp(_)) if no_majority => {}
        Some(MemberState::CatchingUp(bytes)) => {
            let what = match *bytes {
                0 => format!("{name} is catching up"),
                bytes => format!("{name} is catching up, with {} left", megabytes(bytes)),
            };
            report(
                ProblemCode::MemberCatchingUp,
                what,
                "Do not stop another member until it has finished.",
            );
        }
        // An operator has requested a drain, and `silence_problem` reports the members that do not respond.
        Some(MemberState::Voting | MemberState::Following | MemberState::Draining | MemberState::Unreachable(_))
        | None => {}
    }
    if let Some(load) = load {
        check_load(name, load, report);
    }
    problems
}

/// Reports a member that sends no status reports, and what it holds. A member that has not joined yet is reported as
/// such. `recovery` is the [`recovery_advice`].
fn silence_problem(
    member: &ObservedMember,
    permissions: &StatementPermissions<'_>,
    members: &MemberStatus,
    recovery: Option<&str>,
) -> Option<Problem> {
    let observed = member.observed.as_ref().filter(|observed| !observed.is_alive)?;
    let name = member.member.label()?;
    let missing = member.member.node.and_then(|node| members.missing_data.get(&node));
    let (what, verb, advice) = match (&observed.state, missing) {
        (MemberState::Joining(_), _) => return None,
        (MemberState::Unreachable(why), Some(missing)) => (
            format!("{name} {missing}{}", because(why.as_deref())),
            "had",
            recovery.unwrap_or(
                "It copies its data by itself once each of its ranges has a majority without it, unless it runs with \
                 its old --node-id. Until then it rebuilds no replica, so its other ranges lack one. If it had the \
                 only replica of a range, put its old files back, or give that range up.",
            ),
        ),
        (_, Some(missing)) => (
            format!("{name} {missing}, and its removal has not finished"),
            "may have had",
            recovery.unwrap_or("Put its old files back if they still exist. Otherwise run DROP REPLICA again."),
        ),
        // Without a majority, an empty member could copy nothing.
        (MemberState::Unreachable(why), None) if members.no_majority.is_some() => (
            format!("{name} does not respond{}", because(why.as_deref())),
            "has",
            "Look at its log, then start it with its data. If it is running, check the links to it.",
        ),
        (MemberState::Unreachable(why), None) => (
            format!("{name} does not respond{}", because(why.as_deref())),
            "has",
            "Look at its log, then start it. If it is running, check that it gets CPU time, and check the links to it: \
             firewalls, MTU and certificates. If its data is lost, start it with an empty data directory and without \
             --node-id, or run DROP REPLICA.",
        ),
        (_, None) => (
            format!("{name} does not respond, and its removal has not finished"),
            "may still have",
            "Start it again. It hands over its replicas, and then exits. If its data is lost, run DROP REPLICA again. \
             For what still has no leader, run `tessaridb unsafe-recover` on each other member. If no replica remains, \
             give up the range.",
        ),
    };
    let what = match &observed.ranges[..] {
        [] => what,
        ranges => format!("{what}. It {verb} replicas of {}", contents(permissions, ranges)),
    };
    let code = missing.map_or(ProblemCode::MemberUnreachable, |_| ProblemCode::MemberWithoutData);
    Some(Problem::new(code, Subject::Member(name.to_owned()), what, advice).with_ranges(&observed.ranges))
}

fn because(reason: Option<&str>) -> String {
    reason.map_or_else(String::new, |reason| format!(": {reason}"))
}

/// Reports the members that differ from most members in a flag such as `--kafka-plain-names` or
/// `--max-producer-pairs`. Such a difference makes a client's results depend on the member that it connects to.
fn flag_problems(members: &[ObservedMember]) -> Vec<Problem> {
    let flags: Vec<(&str, &str)> = members
        .iter()
        .filter_map(|one| Some((one.member.label()?, one.load.as_ref()?.kafka_flags.as_deref()?)))
        .collect();
    let count = |of: &str| flags.iter().filter(|(_, other)| *other == of).count();
    let Some(&(example, usual)) = flags.iter().min_by_key(|(_, of)| Reverse(count(of))) else {
        return Vec::new();
    };
    let shown = |flags: &str| match flags {
        "" => "the default flags for Kafka clients".to_owned(),
        flags => flags.to_owned(),
    };
    let problem = |&(name, own): &(&str, &str)| {
        let what = format!("{name} runs with {}, but {example} with {}", shown(own), shown(usual));
        let advice = "Start all members with the same flags.";
        Problem::new(ProblemCode::FlagsDiffer, Subject::Member(name.to_owned()), what, advice)
    };
    flags.iter().filter(|(_, own)| *own != usual).map(problem).collect()
}

/// Reports each member whose replica of a range differs from the other replicas, and each member that responds at an
/// address other than the one in the catalog.
fn observed_problems(permissions: &StatementPermissions<'_>, members: &MemberStatus) -> Vec<Problem> {
    let state = permissions.state;
    let diverged = members.diverged.iter().map(|(node, range)| {
        let name = state.member_name(*node);
        let described = range_name(permissions, *range);
        let what = format!("{name} has a different state of {described} than the other members");
        let advice =
            "Keep a copy of its data directory, and report this. If the other members agree, start it with an empty \
             data directory and without --node-id.";
        Problem::new(ProblemCode::ReplicaDiverged, Subject::Member(name), what, advice).with_ranges(&[*range])
    });
    let moved = members.moved.iter().map(|(node, at)| {
        let name = state.member_name(*node);
        let what = format!("{name} responds at {at}, and not at its declared address");
        let advice = "Declare the new address with ALTER REPLICA .. AT.";
        Problem::new(ProblemCode::MemberMoved, Subject::Member(name), what, advice)
    });
    diverged.chain(moved).collect()
}

/// Finds problems, such as a full disk, in the statistics that a member reports. Calls `report` with the code, the
/// description and the advice for each problem.
fn check_load(name: &str, load: &MemberLoad, mut report: impl FnMut(ProblemCode, String, &'static str)) {
    disks::check_space(name, load, &mut report);
    if load.damaged_segments > 0 {
        let what = format!("{name} has damaged segments: {}", load.damaged_segments);
        let advice = "A member repairs them from other replicas. If they remain, its log names the files and the \
                      reason. Check its disk.";
        report(ProblemCode::DamagedSegments, what, advice);
    }
    if !load.damaged_data_dir.is_empty() {
        let what = format!("{name} could not start from its files: {}", load.damaged_data_dir);
        let advice = "A member replaces its data directory as soon as the others have all its data. Do not stop a \
                      node that has the last replica: first copy its topics with a Kafka client.";
        report(ProblemCode::DamagedDataDir, what, advice);
    }
    if load.disk_slow {
        let what = format!("the disk of {name} hangs, or is very slow");
        let advice = "Check the disk, and what else uses it. Members with healthy disks take over its leaderships.";
        report(ProblemCode::DiskSlow, what, advice);
    }
    if load.catalog_lags {
        let what = format!("the catalog of {name} lags behind");
        let advice = "Check its disk, and the network between members. It is not ready until it has caught up.";
        report(ProblemCode::CatalogLags, what, advice);
    }
    if let Some(Ok(expiry)) = load.certificate_expiry.map(jiff::Timestamp::from_second) {
        let what = |tense| format!("a certificate of {name} {tense} at {expiry}");
        let advice = "Replace its files. The node reloads them automatically.";
        match expiry.as_second() - jiff::Timestamp::now().as_second() {
            ..=0 => report(ProblemCode::CertificateExpired, what("expired"), advice),
            left if left <= EXPIRY_WARNING_TIME.as_secs() as i64 => {
                report(ProblemCode::CertificateExpires, what("expires"), advice);
            }
            _ => {}
        }
    }
    let append = Duration::from_micros(load.recent_append_micros);
    if append > SLOW_APPEND_TIME {
        let what = format!("writes through {name} take {} ms on average", append.as_millis());
        let advice = "INFO FOR LOAD and `tessaridb status` say whether a disk, the CPU or a link is the cause.";
        report(ProblemCode::WritesSlow, what, advice);
    }
    if load.clock_off {
        let what = format!("the clock of {name} differs from those of the other members");
        let advice = "Correct the clock, and check the time synchronisation. Until then, the clocks of the other \
                      members are used.";
        report(ProblemCode::ClockOff, what, advice);
    }
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::catalog::{CatalogCommand, CatalogState, Member, MemberCommand, MemberSpec};
    use cluster::membership::Overview;
    use std::sync::Arc;
    use storage::ids::NodeId;

    /// A declared member.
    fn two() -> Arc<Member> {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
        let spec = MemberSpec {
            name: "two".into(),
            at: "two:1".into(),
            node: Some(NodeId(2)),
            ..MemberSpec::default()
        };
        let define = MemberCommand::Define {
            spec,
            if_not_exists: false,
        };
        state.apply(CatalogCommand::Member(define)).unwrap();
        state.member(NodeId(2)).unwrap().clone()
    }

    #[test]
    fn a_member_that_joins_or_catches_up_is_a_problem() {
        let member = two();
        for (state, found) in [
            (
                MemberState::Joining(Some("no route".into())),
                Some((ProblemCode::MemberJoining, "two has not joined the store: no route")),
            ),
            (
                MemberState::CatchingUp(1_500_000),
                Some((ProblemCode::MemberCatchingUp, "two is catching up, with 2 MB left")),
            ),
            (MemberState::Voting, None),
            (MemberState::Draining, None),
        ] {
            let observed = Overview {
                member: member.clone(),
                state: state.clone(),
                is_alive: true,
                ranges: Vec::new(),
                not_ready: None,
                lag: 0,
                leading: 0,
                led_partitions: 0,
                replicas: 0,
                bytes: None,
                load: None,
            };
            let observed = ObservedMember {
                member: member.clone(),
                observed: Some(observed),
                load: None,
            };
            let problems = member_problems(&observed, false);
            let problem = problems.first();
            assert_eq!(problem.map(|problem| (problem.code, &*problem.what)), found);
            assert!(problem.is_none_or(|problem| problem.subject == Subject::member(Some("two"))));
            let is_silent = matches!(state, MemberState::CatchingUp(_)) || found.is_none();
            assert_eq!(member_problems(&observed, true).is_empty(), is_silent, "{state:?}");
        }
    }

    #[test]
    fn a_members_load_tells_what_is_wrong() {
        let well = MemberLoad {
            disk_free: 2560,
            disk_headroom: 256,
            recent_append_micros: 1000,
            ..MemberLoad::default()
        };
        let codes = |load: &MemberLoad| {
            let mut codes = Vec::new();
            check_load("two", load, |code, _, _| codes.push(code));
            codes
        };
        assert!(codes(&well).is_empty());
        let disk_free = |disk_free| MemberLoad {
            disk_free,
            ..well.clone()
        };
        assert_eq!(codes(&disk_free(2559)), [ProblemCode::DiskNearlyFull]);
        assert_eq!(codes(&disk_free(255)), [ProblemCode::DiskFull]);
        let slow = MemberLoad {
            recent_append_micros: 500_001,
            clock_off: true,
            ..well.clone()
        };
        assert_eq!(codes(&slow), [ProblemCode::WritesSlow, ProblemCode::ClockOff]);
    }
}
