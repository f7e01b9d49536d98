//! Reports groups that are far behind, and connectors that have stopped, are paused or write dead letters.

use super::{GROUPS_TIMEOUT, MAX_GROUPS, Problem, ProblemCode, Subject, at_most};
use crate::exec::groups::{GroupDirectory, GroupRow};
use crate::exec::permissions::StatementPermissions;
use crate::value::{Value, rfc3339};
use std::cmp::Reverse;
use std::time::Duration;

/// A group is reported as far behind if its oldest unread message is older than this.
const MAX_BACKLOG_AGE: Duration = Duration::from_secs(60 * 60);

const ALL_GROUPS_ADVICE: &str = "INFO FOR GROUPS lists them.";

/// Adds `groups` to `not_checked` if a coordinator, or the leader of a group's partition, does not respond.
pub(super) async fn group_problems(
    groups: &GroupDirectory,
    permissions: &StatementPermissions<'_>,
    now_ms: i64,
    not_checked: &mut Vec<Value>,
) -> Vec<Problem> {
    let rows = tokio::time::timeout(GROUPS_TIMEOUT, groups.group_rows(permissions)).await;
    let rows = rows.ok().and_then(Result::ok);
    if rows
        .as_ref()
        .is_none_or(|rows| rows.iter().any(|row| row.is_lag_incomplete))
    {
        not_checked.push("groups".into());
    }
    let mut problems = Vec::new();
    let mut rows = rows.unwrap_or_default();
    let listed = |check: fn(&GroupRow) -> Option<Problem>, noun| {
        at_most(MAX_GROUPS, rows.iter().filter_map(check), noun, ALL_GROUPS_ADVICE)
    };
    problems.extend(listed(stopped_connector, "stopped connector"));
    problems.extend(listed(paused_connector, "paused connector"));
    problems.extend(listed(dead_letters, "warning"));
    rows.retain(|row| stopped_connector(row).or_else(|| paused_connector(row)).is_none());
    problems.extend(late_groups(rows, now_ms));
    problems
}

fn waiting(row: &GroupRow) -> String {
    let bound = if row.is_lag_incomplete { "at least " } else { "" };
    let messages = if row.lag == 1 { "message is" } else { "messages are" };
    format!("{bound}{} {messages} waiting for it", row.lag)
}

fn problem(code: ProblemCode, row: &GroupRow, what: &str, advice: &str) -> Problem {
    let what = format!("the connector {} {what}", row.name);
    Problem::new(code, Subject::Group(row.name.clone()), what, advice)
}

fn stopped_connector(row: &GroupRow) -> Option<Problem> {
    (row.connector.is_some() && row.members == 0 && row.lag > 0).then(|| {
        let what = format!("has stopped, and {}", waiting(row));
        let advice = "Read the end of its log, then start it. If it is no longer needed, delete its group.";
        problem(ProblemCode::ConnectorStopped, row, &what, advice)
    })
}

fn paused_connector(row: &GroupRow) -> Option<Problem> {
    let (since, cause) = row.connector.as_ref()?.pause.as_ref()?;
    let cause = match *cause {
        "handler" => ", because its handler accepts no records",
        "registry" => ", because records wait for the Schema Registry",
        "record" => ", because it can't finish a record",
        _ => "",
    };
    let what = format!("has been paused since {}{cause}, and {}", rfc3339(*since), waiting(row));
    let advice = "Its log has the reason. It continues by itself once the cause is removed.";
    Some(problem(ProblemCode::ConnectorPaused, row, &what, advice))
}

fn dead_letters(row: &GroupRow) -> Option<Problem> {
    let last = row.connector.as_ref()?.last_dead_letter?;
    let what = format!("has written dead letters, the last one at {}", rfc3339(last));
    let advice = "List them with `tessaridb connect redrive FILE --dry-run`. Fix their cause, then redrive them.";
    Some(problem(ProblemCode::ConnectorDeadLetters, row, &what, advice))
}

/// Warnings about groups whose oldest unread message is older than `MAX_BACKLOG_AGE`. Only the `MAX_GROUPS` groups that
/// are furthest behind are reported.
fn late_groups(rows: Vec<GroupRow>, now_ms: i64) -> Vec<Problem> {
    let late = rows.into_iter().filter_map(|row| {
        let age_ms = now_ms.saturating_sub(row.behind_since?);
        let age = Duration::from_millis(u64::try_from(age_ms).ok()?);
        (age > MAX_BACKLOG_AGE).then_some((age, row))
    });
    let mut late: Vec<(Duration, GroupRow)> = late.collect();
    late.sort_by_key(|(age, _)| Reverse(*age));
    let problem = |(age, row): (Duration, GroupRow)| {
        let name = row.name;
        let lag = row.lag;
        let hours = Value::Duration(Duration::from_secs(age.as_secs() / 3600 * 3600));
        let what = format!("{name} has {lag} messages to read, the oldest for {hours}");
        let advice = "INFO FOR GROUP shows whether its consumers are running, and which partitions they don't read.";
        Problem::new(ProblemCode::GroupBehind, Subject::Group(name), what, advice)
    };
    at_most(
        MAX_GROUPS,
        late.into_iter().map(problem),
        "lagging group",
        ALL_GROUPS_ADVICE,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_groups_that_are_furthest_behind_are_named() {
        const HOUR_MS: i64 = 3_600_000;
        let group = |hours: i64| GroupRow {
            name: format!("g{hours}"),
            lag: 7,
            behind_since: Some((100 - hours) * HOUR_MS),
            ..GroupRow::default()
        };
        let rows = (0..15).map(group).chain([GroupRow::default()]).collect();
        let late = late_groups(rows, 100 * HOUR_MS);
        assert_eq!(late.len(), MAX_GROUPS + 1);
        assert_eq!(late[0].subject, Subject::Group("g14".to_owned()));
        assert_eq!(late[MAX_GROUPS].what, "this list leaves out 3 more lagging groups");
        assert_eq!(late[0].what, "g14 has 7 messages to read, the oldest for 14h");
        assert!(late_groups(vec![group(1)], 100 * HOUR_MS).is_empty());
    }
}
