//! Runs a script in steps. Each READ is a request of its own, so that it is read to its end before the next statement
//! runs. No step ever runs twice. A READ can't stand between BEGIN and COMMIT, so such a block stays in one step.

use super::output::Output;
use super::selection::Selection;
use super::store::TEXT;
use super::{ScriptTarget, Shell, StoreError};
use ql::ast::{LocatedStatement, Statement};
use ql::{ErrorDetails, Span};

fn is_read(located: &LocatedStatement) -> bool {
    matches!(located.statement, Statement::Read(_))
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
        let parsed = ql::parse_parameters((*self.parameters).clone()).and_then(|values| ql::parse(script, &values));
        let Some(statements) = parsed.ok().filter(|statements| statements.iter().any(is_read)) else {
            return output.show(&self.execute(TEXT, script)?);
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
        for (index, step) in statements.chunk_by(|a, b| !is_read(a) && !is_read(b)).enumerate() {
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
            if let (2, ScriptTarget::Remote(remote)) = (index, &self.store) {
                remote.open_session();
            }
            let response = if index == 0 && needs_selection(&step[0].statement) {
                // `execute` also ends a selection that another client has dropped.
                self.execute(TEXT, &script[..step[step.len() - 1].span.end])?
            } else {
                self.run_step(script, step, &selected)?
            };
            match &step[0].statement {
                Statement::Read(read) if read.consumer.is_none() => self.read_to_end(read, response, output)?,
                _ => output.show(&response)?,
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

    /// Sends some statements of `script`. The span of an error refers to the whole script.
    fn run_step(
        &mut self,
        script: &str,
        step: &[LocatedStatement],
        selected: &Selection,
    ) -> Result<String, StoreError> {
        let first = step[0].span;
        let source = &script[first.start..step[step.len() - 1].span.end];
        let prefix = if needs_selection(&step[0].statement) {
            selected.prefix()
        } else {
            String::new()
        };
        let in_script = |at: usize| first.start + at - prefix.len();
        let request = || self.ask(TEXT, &format!("{prefix}{source}"));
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
