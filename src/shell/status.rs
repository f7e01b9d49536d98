//! The health of a store in one screen: `tessaridb status`, and `\status` in the shell.

mod load;

use super::interrupt::run_within;
use super::store::ParameterSources;
use super::table::Row;
use super::text::{bytes, shown};
use super::{ReportFormat, Shell, StoreError, response};
use ql::Value;
use std::io::Write;
use std::time::{Duration, Instant};
use terminal::{errln, escape};

/// How long a node has to report the store's health. The node may have to wait for other members.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, the health is shown without the load. With the default lease, a silent member costs less.
const LOAD_TIMEOUT: Duration = Duration::from_secs(12);

/// The exit status if the store is down or does not respond.
const EXIT_DOWN: u8 = 2;

/// The health of a store.
pub(super) struct Health {
    /// The report, formatted for people.
    pub(super) text: String,
    /// The report for programs.
    value: Value,
    /// The exit status: 0 if all is well, 1 if something needs attention, 2 if the store is down.
    status: u8,
}

impl Shell {
    /// Prints the health of the store, and returns the exit status for scripts.
    pub fn status(self, format: ReportFormat) -> u8 {
        // Contact the store before `HEALTH_TIMEOUT` starts, because the user may have to type a password first.
        let health = self.contact().and_then(|()| {
            let late = || StoreError::Unusable(format!("no response within {} seconds", HEALTH_TIMEOUT.as_secs()));
            let end = Instant::now() + HEALTH_TIMEOUT;
            self.health_by(|script| {
                let left = end.saturating_duration_since(Instant::now());
                let text = run_within(left, self.store.execute(script, &ParameterSources::new()));
                Ok(response::value(&text.ok_or_else(late)??))
            })
        });
        match health {
            Ok(health) => {
                // The exit status describes the store, even if the output is a closed pipe.
                let _ = match format {
                    ReportFormat::Table => write!(terminal::out(), "{}", health.text),
                    ReportFormat::Json => writeln!(terminal::out(), "{}", serde_json::json!(health.value)),
                };
                health.status
            }
            Err(error) => {
                errln!("{error}");
                EXIT_DOWN
            }
        }
    }

    pub(super) fn health(&self) -> Result<Health, StoreError> {
        self.health_by(|script| self.info(script))
    }

    fn health_by(&self, info: impl Fn(&str) -> Result<Value, StoreError>) -> Result<Health, StoreError> {
        let health = info("INFO FOR HEALTH")?;
        let node = match info("INFO FOR NODE") {
            // Only users whose scope is the whole store may run that statement.
            Err(StoreError::Failed(_)) => Value::None,
            node => node?,
        };
        // The load has its own time limit, so that it can't make the health late.
        Ok(self.screen(&health, &node, &self.load()))
    }

    /// The result of `INFO FOR LOAD`, or an object with the field `error`.
    fn load(&self) -> Value {
        let error = match run_within(
            LOAD_TIMEOUT,
            self.store.execute("INFO FOR LOAD", &ParameterSources::new()),
        ) {
            Some(Ok(text)) => return response::value(&text),
            Some(Err(error)) => error.to_string(),
            None => format!("no response within {} seconds", LOAD_TIMEOUT.as_secs()),
        };
        Value::object([("error", error.into())])
    }

    fn screen(&self, health: &Value, node: &Value, load: &Value) -> Health {
        let state = text(health, "state");
        let mut members: Vec<Row> = node.field("members").items().iter().map(member).collect();
        // Only leaders know these figures.
        for (column, figure) in members.iter_mut().flatten() {
            if state == "down" && ["lag", "stores"].contains(&column.as_str()) {
                *figure = "unknown".into();
            }
        }
        let problems = health.field("problems").items();
        let (status, state) = match state.as_str() {
            "ok" if *health.field("not_checked") != Value::None => (0, "not everything could be checked"),
            "ok" => (0, "all is well"),
            "degraded" => (1, "something needs attention"),
            _ => (EXIT_DOWN, "the store is down"),
        };
        let slow = match (load::causes(load), status) {
            (Some(causes), 0) => format!(", but the store is slow ({causes})"),
            (Some(causes), 1) => format!(", and the store is slow ({causes})"),
            _ => String::new(),
        };
        let mut out = format!("{}: {state}{slow}\n\n", escape(&self.store.name()));
        for problem in problems {
            let part = |name| escape(&text(problem, name)).into_owned();
            out += &format!("{}: {}\n  {}\n\n", part("severity"), part("what"), part("advice"));
        }
        if !members.is_empty() {
            self.view.layout().rows(&mut out, &members);
            out += &reassignments(node.field("moves"));
            let held = if *node.field("store_version_held") == Value::Bool(true) {
                ", held"
            } else {
                ""
            };
            out += &format!("\nstore version {}{held}\n", escape(&text(node, "store_version")));
        }
        if *node == Value::None {
            out += "Members and their load are shown only to users of the whole store.\n";
        }
        if *health.field("backup_lag") != Value::None {
            out += &format!("last backup {} ago\n", escape(&text(health, "backup_lag")));
        }
        if *health.field("not_checked") != Value::None {
            out += &format!("not fully checked: {}\n", escape(&text(health, "not_checked")));
        }
        out += &load::tables(load, self.view.layout());
        out += &load::bottlenecks(load);
        let parts = [
            ("state", health.field("state")),
            ("health", health),
            ("node", node),
            ("load", load),
        ];
        let value = Value::object(parts.map(|(name, part)| (name, part.clone())));
        Health {
            text: out,
            value,
            status,
        }
    }
}

fn text(value: &Value, name: &str) -> String {
    shown(value.field(name))
}

/// Builds a member's row of the status table.
fn member(member: &Value) -> Row {
    let load = member.field("load");
    // A member without a name, such as a single node, is shown as the first characters of its node id.
    let name = match text(member, "name") {
        name if name.is_empty() => text(member, "node").chars().take(8).collect(),
        name => name,
    };
    let disk = match (bytes(load, "disk_free"), bytes(load, "disk_size")) {
        (Some(free), Some(size)) => Value::from(format!("{free} of {size}")),
        _ => Value::None,
    };
    let uptime = time(load.field("uptime")).map_or(Value::None, Value::from);
    let scrub = match ["scrub_percent", "repaired_segments"].map(|name| load.field(name)) {
        [Value::Int(percent), Value::Int(0)] => Value::from(format!("{percent} %")),
        [Value::Int(percent), Value::Int(repaired)] => Value::from(format!("{percent} %, {repaired} repaired")),
        _ => Value::None,
    };
    let state = match (text(member, "state"), member.field("alive")) {
        (state, Value::Bool(false)) if state != "unreachable" => format!("{state}, unreachable"),
        (state, _) => state,
    };
    [
        ("member", Value::from(name)),
        ("state", Value::from(state)),
        ("leads", member.field("leading").clone()),
        ("lag", member.field("lag").clone()),
        ("stores", bytes(member, "bytes").map_or(Value::None, Value::from)),
        ("free disk", disk),
        ("scrubber", scrub),
        ("memory", bytes(load, "memory").map_or(Value::None, Value::from)),
        ("up", uptime),
        ("version", load.field("version").clone()),
    ]
    .into_iter()
    .chain(Some(("rack", member.field("rack").clone())).filter(|(_, rack)| *rack != Value::None))
    .map(|(name, value)| (name.to_owned(), value))
    .collect()
}

/// A line about the reassignments under way; nothing if there are none.
fn reassignments(reassignments: &Value) -> String {
    let (&Value::Int(count @ 1..), Some(left), Some(all)) = (
        reassignments.field("ranges"),
        bytes(reassignments, "bytes_left"),
        bytes(reassignments, "bytes"),
    ) else {
        return String::new();
    };
    let time = match time(reassignments.field("time_left")) {
        Some(time) => format!(", about {time}"),
        None if *reassignments.field("paused") == Value::Bool(true) => ", paused".to_owned(),
        None => String::new(),
    };
    format!(
        "\nmoving {count} range{}: {left} of {all} left{time}\n",
        if count == 1 { "" } else { "s" }
    )
}

/// Formats a duration. Also accepts an integer number of seconds, which is how JSON responses represent durations.
fn time(value: &Value) -> Option<String> {
    match value {
        Value::Duration(time) => Some(age(time.as_secs())),
        Value::Int(seconds) => Some(age(seconds.unsigned_abs())),
        _ => None,
    }
}

/// Formats a duration in its two largest units, such as `3d 4h`.
fn age(seconds: u64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    match hours {
        0 => format!("{minutes}m {}s", seconds % 60),
        1..24 => format!("{hours}h {}m", minutes % 60),
        _ => format!("{}d {}h", hours / 24, hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ql::parse_literal;

    #[test]
    fn sizes_and_ages_are_short() {
        let load = parse_literal("{ a: 7, b: 55943234355, c: 107374182400, d: NULL }").unwrap();
        let sizes = ["a", "b", "c", "d"].map(|name| bytes(&load, name));
        assert_eq!(sizes.map(Option::unwrap_or_default), ["7 B", "55.9 GB", "107 GB", ""]);
        assert_eq!([59, 3_601, 273_700].map(age), ["0m 59s", "1h 0m", "3d 4h"]);
    }

    #[test]
    fn reassignments_show_their_progress() {
        let line = |source| reassignments(&parse_literal(source).unwrap());
        assert_eq!(line("{ ranges: 0, bytes: 0, bytes_left: 0 }"), "");
        let reassignment = line("{ ranges: 2, bytes: 2048, bytes_left: 1024, time_left: 61s }");
        assert_eq!(
            reassignment,
            "\nmoving 2 ranges: 1.02 kB of 2.05 kB left, about 1m 1s\n"
        );
    }

    #[test]
    fn a_member_shows_what_it_reports() {
        let source = "{ bytes: 5, lag: 0, leading: 4, name: 'one', node: 'a7', state: 'voting',
            load: { disk_free: 1024, disk_size: 2048, memory: 1, repaired_segments: 2, scrub_percent: 40, uptime: \
            1m, version: '1' } }";
        let row: Vec<String> = member(&parse_literal(source).unwrap())
            .iter()
            .map(|(_, value)| shown(value))
            .collect();
        assert_eq!(
            row,
            [
                "one",
                "voting",
                "4",
                "0",
                "5 B",
                "1.02 kB of 2.05 kB",
                "40 %, 2 repaired",
                "1 B",
                "1m 0s",
                "1"
            ]
        );
        let silent = member(&parse_literal("{ node: 'a7b8c9d0e1', state: 'unreachable' }").unwrap());
        assert_eq!(silent[0].1, Value::from("a7b8c9d0"));
        assert_eq!(silent[5].1, Value::None);
    }
}
