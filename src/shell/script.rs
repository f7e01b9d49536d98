//! Runs a script in steps. Each READ is a request of its own, so that it is read to its end before the next statement
//! runs. No step ever runs twice. A READ can't stand between BEGIN and COMMIT, so such a block stays in one step.
//!
//! The store does not see the earlier steps, so the shell itself limits a TRIM to the script's [`Exports`].

use super::output::Output;
use super::paging::NO_LIMIT;
use super::positions::{Printed, TopicEnds, number};
use super::{Shell, StoreError, response};
use ql::ast::{LocatedStatement, ResetTarget, Statement, TrimTopic};
use ql::{ErrorDetails, Exports, MessagePosition, Span, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use uuid::Uuid;

fn is_read(located: &LocatedStatement) -> bool {
    matches!(located.statement, Statement::Read(_))
}

fn limited_trim(located: &LocatedStatement) -> Option<&TrimTopic> {
    match &located.statement {
        Statement::Trim(trim) if trim.stops_at_export() => Some(trim),
        _ => None,
    }
}

/// Gives the error of a statement that the shell has built the place of the user's statement.
pub(super) fn placed(error: StoreError, span: Span) -> StoreError {
    error.edited(|details| details.span = details.span.map(|_| span))
}

fn is_change(statement: &Statement) -> bool {
    !matches!(
        statement,
        Statement::Read(_) | Statement::Info(..) | Statement::Use { .. }
    )
}

/// Whether a step that begins with this statement depends on an earlier `USE`.
fn needs_selection(first: &Statement) -> bool {
    match first {
        Statement::Read(read) => read.topic.database.is_none(),
        Statement::Use { namespace, .. } => namespace.is_none(),
        _ => true,
    }
}

impl Shell {
    /// Runs a script, and writes all its results.
    pub(super) fn run_in_steps(&mut self, script: &str, output: &mut Output<'_>) -> Result<(), StoreError> {
        // A script that does not parse is sent whole. The store then refuses it whole, unless it is of a later release.
        let parsed = ql::parse_parameters(self.parameters.clone()).and_then(|values| ql::parse(script, &values));
        let Some(statements) = parsed.ok().filter(|statements| statements.iter().any(is_read)) else {
            return output.show(&self.execute(script)?);
        };
        let mut has_changed = false;
        let done = self.run_steps(script, &statements, output, &mut has_changed);
        done.map_err(|error| error.edited(|details| details.partly_applied |= has_changed))
    }

    /// Runs the statements of `script`. Sets `has_changed` once a step has changed something.
    fn run_steps(
        &mut self,
        script: &str,
        statements: &[LocatedStatement],
        output: &mut Output<'_>,
        has_changed: &mut bool,
    ) -> Result<(), StoreError> {
        // Within a script, only USE changes the selection. It outlasts a DROP, as it does in the store.
        let mut selected = self.selected.clone();
        let trimmed = BTreeSet::from_iter(statements.iter().filter_map(limited_trim).map(|trim| &trim.topic.name));
        let mut exports = Exports::default();
        // For each short name, the last topic that was read under it: how the script has named it, and its id.
        let mut exported = BTreeMap::new();
        let is_alone = |located: &LocatedStatement| is_read(located) || limited_trim(located).is_some();
        for (index, step) in statements.chunk_by(|a, b| !is_alone(a) && !is_alone(b)).enumerate() {
            // After the pipe has closed, a read could move a position past unseen messages, and a change
            // could delete them.
            if output.is_closed {
                let Some(change) = step.iter().find(|located| is_change(&located.statement)) else {
                    continue;
                };
                return Err(StoreError::Failed(ErrorDetails {
                    span: Some(change.span),
                    .."the output was closed, so this and all later statements did not run".into()
                }));
            }
            if index == 2 {
                self.interruptible(self.store.open_session())?;
            }
            let is_selected = needs_selection(&step[0].statement);
            let prefix = if is_selected { selected.prefix() } else { String::new() };
            let ask = |shell: &Self, statements: &str| {
                let response = shell.within_quota(|| shell.ask(&format!("{prefix}{statements}")));
                response.map_err(|error| placed(error, step[0].span))
            };
            let run = |shell: &mut Self, clause: &str| {
                if index == 0 && is_selected {
                    // `execute` also ends a selection that another client has dropped.
                    shell.execute(&format!("{}{clause}", &script[..step[step.len() - 1].span.end]))
                } else {
                    shell.run_step(script, step, &prefix, clause)
                }
            };
            match &step[0].statement {
                Statement::Read(read) => {
                    let mut read = read.clone();
                    let mut before = None;
                    if trimmed.contains(&read.topic.name) {
                        let statement = TopicEnds::statement(&read.topic, read.partition, None);
                        before = Some(TopicEnds::parse(&ask(self, &statement)?)?);
                    }
                    let mut clause = String::new();
                    if !self.view.terminal && read.consumer.is_none() && read.last.or(read.limit).is_none() {
                        read.limit = Some(NO_LIMIT);
                        clause = format!(" LIMIT {NO_LIMIT}");
                    }
                    let response = run(self, &clause).map_err(|error| {
                        error.edited(|details| {
                            details
                                .span
                                .iter_mut()
                                .for_each(|span| span.end = span.end.min(step[0].span.end));
                        })
                    })?;
                    output.printed = Printed::default();
                    match read.consumer {
                        None => self.read_to_end(&read, response, output)?,
                        Some(_) => output.show(&response)?,
                    }
                    if let Some(before) = before {
                        let next = std::mem::take(&mut output.printed).next(&read, &before);
                        exports.add(before.id, (&read).into(), &next);
                        exported.insert(read.topic.name.clone(), (selected.clone(), read.topic, before.id));
                    }
                }
                Statement::Trim(trim)
                    if trim.stops_at_export()
                        && let Some((then, topic, id)) = exported.get(&trim.topic.name) =>
                {
                    let id = (*then == selected && *topic == trim.topic).then_some(*id);
                    output.flush()?;
                    sync_output().map_err(|error| StoreError::Unusable(format!("can't save the results: {error}")))?;
                    let rows = trim_exported(trim, id, &exports, |statements| ask(self, statements))?;
                    output.show(&rows.to_string())?;
                }
                _ => output.show(&run(self, "")?)?,
            }
            for located in step {
                *has_changed |= is_change(&located.statement)
                    || matches!(&located.statement, Statement::Read(read) if read.consumer.is_some());
                if let Statement::Use { namespace, database } = &located.statement {
                    selected.select(namespace.clone(), database.clone());
                }
            }
        }
        Ok(())
    }

    /// Sends some statements of `script`, between `prefix` and `clause`. An error's span is one in `script`.
    fn run_step(
        &mut self,
        script: &str,
        step: &[LocatedStatement],
        prefix: &str,
        clause: &str,
    ) -> Result<String, StoreError> {
        let first = step[0].span;
        let source = &script[first.start..step[step.len() - 1].span.end];
        let in_script = |at: usize| first.start + at - prefix.len();
        let request = || self.ask(&format!("{prefix}{source}{clause}"));
        let locate = |error: &mut ErrorDetails| match error.span {
            Some(Span { start, end }) if start >= prefix.len() => {
                error.span = Some(Span {
                    start: in_script(start),
                    end: in_script(end),
                });
            }
            Some(_) => {
                error.span = Some(first);
                error.message += ", but USE has selected it";
            }
            None => {}
        };
        let response = self.within_quota(request).map_err(|error| error.edited(locate))?;
        self.selected.follow(source, &self.parameters);
        Ok(response)
    }
}

/// Makes the standard output durable, if it is a file.
fn sync_output() -> io::Result<()> {
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if output.metadata()?.is_file() {
        output.sync_data()
    } else {
        Ok(())
    }
}

/// Runs `trim` partition by partition, each up to the end of its export at most. Returns the rows of the whole
/// statement. Fails if `id` is given, and the topic has another one.
fn trim_exported(
    trim: &TrimTopic,
    id: Option<Uuid>,
    exports: &Exports,
    ask: impl Fn(&str) -> Result<String, StoreError>,
) -> Result<Value, StoreError> {
    let id = TopicEnds::parse(&ask(&TopicEnds::statement(&trim.topic, Some(0), id))?)?.id;
    let preview = Statement::Trim(TrimTopic {
        preview: true,
        ..trim.clone()
    });
    let mut rows = response::value(&ask(&preview.to_string())?).items().to_vec();
    let mut script = TopicEnds::statement(&trim.topic, Some(0), Some(id));
    let mut changed = Vec::new();
    for row in rows.iter_mut().filter(|row| *row.field("deleted") != Value::Int(0)) {
        let partition = number(row, "partition")?;
        let wanted = number::<u64>(row, "first")?.saturating_sub(1);
        let last = exports.end(id, partition).map_or(wanted, |end| end.0.min(wanted));
        let statement = Statement::Trim(TrimTopic {
            partition: Some(partition),
            to: ResetTarget::Position(MessagePosition(last)),
            ..trim.clone()
        });
        script += &format!("; {statement}");
        changed.push(row);
    }
    let results = ask(&script)?;
    for (row, result) in changed.into_iter().zip(response::values(&results).skip(1)) {
        *row = result.items().first().cloned().unwrap_or_default();
    }
    Ok(Value::Array(rows))
}
