//! TessariQL from the command line: a single script or an interactive shell, on a local store or on a node over HTTP.
//!
//! ```text
//!   input -> commands (\d ..) -> script -> store -> response in TessariQL -> table, or unchanged
//!              ^ completion, hints: editor, grammar, names
//! ```
//!
//! The entry points are [`Shell::run`], [`Shell::status`] and [`Shell::form`]. They block, and drive a local store
//! through its runtime's handle.

mod admin;
mod advertise;
mod bundle;
mod command;
mod confirm;
mod editor;
mod error_span;
mod follow;
mod form;
mod grammar;
mod interactive;
mod interrupt;
mod names;
mod output;
mod paging;
mod pipe;
mod plain;
mod positions;
mod prompt;
mod remote;
mod response;
mod script;
mod selection;
mod setup;
mod status;
mod store;
mod table;
mod text;
mod view;

#[cfg(test)]
mod tests;

pub use admin::{GroupArgs, TopicArgs};
pub use bundle::BundleArgs;
pub use grammar::forms as statement_forms;
pub use pipe::{ConsumeArgs, ProduceArgs};
pub use prompt::{ask_password, can_ask};
pub use remote::Remote;
pub use setup::ApplyArgs;
pub use store::{ScriptTarget, StoreError};
pub use view::{Format, ReportFormat};

use interrupt::{Interrupts, block_on, run_within};
use output::Output;
use selection::Selection;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;
use store::ParameterSources;
use terminal::{Escaping, errln};
use view::View;

/// How many times the shell asks for a password before it gives up.
const MAX_AUTHENTICATION_ATTEMPTS: usize = 3;
/// How long the shell waits for the node's first response. A frozen node accepts connections, but never responds.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of running the shell. Each value is the exit status of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShellOutcome {
    Done = 0,
    /// A statement failed; the error is on standard error.
    Failed = 1,
    /// The store or the script file is not accessible, or the output can't be written. The error is on standard
    /// error.
    Unusable = 2,
}

impl From<StoreError> for ShellOutcome {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Unusable(_) => Self::Unusable,
            _ => Self::Failed,
        }
    }
}

/// Runs scripts on a store.
pub struct Shell {
    store: ScriptTarget,
    parameters: ParameterSources,
    selected: Selection,
    /// With plain names: the default database, in which the node starts each script. The prompt shows it until `USE`
    /// selects another database.
    plain_database: Option<String>,
    view: View,
    /// Catches Ctrl-C. Set only while the interactive shell runs an input.
    interrupts: Option<Interrupts>,
}

impl Shell {
    /// Creates a shell on a store. By default, the shell prints results as TessariQL.
    pub fn new(store: ScriptTarget, parameters: impl IntoIterator<Item = (String, String)>) -> Self {
        Self {
            store,
            parameters: parameters.into_iter().collect(),
            selected: Selection::default(),
            plain_database: None,
            view: View::default(),
            interrupts: None,
        }
    }

    /// Sets the output format. With `None`, results are printed as tables on a terminal, and otherwise as TessariQL.
    pub fn with_format(self, format: Option<Format>) -> Self {
        let view = View::of_process(format);
        Self { view, ..self }
    }

    /// Runs `script` if it is given, and otherwise the script in `file`, where `-` means standard input. With neither,
    /// starts the interactive shell if standard input is a terminal, and otherwise reads the script from standard
    /// input. Prints results to standard output and errors to standard error.
    pub fn run(mut self, script: Option<String>, file: Option<&Path>) -> ShellOutcome {
        let mut run_script = |script: String| self.once(&script, &mut io::stdout(), &mut io::stderr());
        let outcome = match (script, file) {
            (Some(script), _) => Ok(run_script(script)),
            (None, Some(path)) if path.as_os_str() != "-" => text_file::read(path)
                .map(run_script)
                .map_err(|error| format!("{}: {error}", path.display())),
            (None, None) if io::stdin().is_terminal() => interactive::run(&mut self),
            _ => text_file::read_from(io::stdin())
                .map(run_script)
                .map_err(|error| format!("standard input: {error}")),
        };
        if let Err(message) = &outcome {
            errln!("{message}");
        }
        if let ScriptTarget::Remote(remote) = &self.store {
            remote.close_session();
        }
        outcome.unwrap_or(ShellOutcome::Unusable)
    }

    /// Runs a script and writes its results, or its error.
    fn once(&mut self, script: &str, out: &mut impl Write, errors: &mut impl Write) -> ShellOutcome {
        let mut output = Output::new(self.view, out, errors);
        let done = match follow::find(script) {
            Some(clause) => match self.follow(script, clause, &mut output) {
                Err(StoreError::Interrupted) => Ok(()),
                ended => ended,
            },
            None => self.run_in_steps(script, &mut output),
        };
        output.clear_progress();
        let Err(error) = done else {
            return ShellOutcome::Done;
        };
        let _ = writeln!(Escaping(errors), "{}", self.view.error(script, &error));
        error.into()
    }

    /// Runs a script in the namespace and database that earlier scripts selected with `USE`.
    fn execute(&mut self, script: &str) -> Result<String, StoreError> {
        let prefix = self.selected.prefix();
        let response = self.ask(&format!("{prefix}{script}"));
        if response.is_ok() {
            self.selected.follow(script, &self.parameters);
        }
        response.map_err(|error| error.edited(|details| self.selected.explain(details, prefix.len())))
    }

    /// Waits until the store responds, and authenticates if the store requires it.
    fn contact(&self) -> Result<(), StoreError> {
        match run_within(CONTACT_TIMEOUT, self.store.execute("", &ParameterSources::new())) {
            None => {
                let message = format!(
                    "{}: no response in {} seconds",
                    self.store.name(),
                    CONTACT_TIMEOUT.as_secs()
                );
                Err(StoreError::Unusable(message))
            }
            Some(response) => self.authenticated(response, "").map(drop),
        }
    }

    /// Runs an `INFO` statement, and returns its value.
    fn info(&self, script: &str) -> Result<ql::Value, StoreError> {
        Ok(response::value(&self.ask(script)?))
    }

    /// Runs a script as it is, ignoring the namespace and database that `USE` selected. Prompts for a password if the
    /// store requires one and there is a terminal.
    fn ask(&self, script: &str) -> Result<String, StoreError> {
        self.authenticated(self.send(script), script)
    }

    /// Returns `response`, unless the store requires authentication. In that case, prompts for credentials and sends
    /// `script` again.
    fn authenticated(&self, mut response: Result<String, StoreError>, script: &str) -> Result<String, StoreError> {
        for _ in 0..MAX_AUTHENTICATION_ATTEMPTS {
            match &response {
                Err(StoreError::NotAuthenticated(why)) if self.authenticate(why) => response = self.send(script),
                _ => break,
            }
        }
        response
    }

    fn send(&self, script: &str) -> Result<String, StoreError> {
        self.interruptible(self.store.execute(script, &self.parameters))?
    }

    /// Runs `work`. In the interactive shell, Ctrl-C cancels it.
    fn interruptible<T>(&self, work: impl Future<Output = T>) -> Result<T, StoreError> {
        match &self.interrupts {
            Some(interrupts) => interrupts.run(work).ok_or(StoreError::Interrupted),
            None => Ok(block_on(work)),
        }
    }

    /// Prompts for a password, and first for a user name if none is known. Returns false if no credentials were
    /// entered.
    fn authenticate(&self, why: &str) -> bool {
        let ScriptTarget::Remote(remote) = &self.store else {
            return false;
        };
        if !can_ask() {
            return false;
        }
        errln!("{}: {why}", remote.address());
        let Some(user) = remote.user().or_else(prompt::ask_user) else {
            return false;
        };
        ask_password(&user)
            .map(|password| remote.authenticate(&user, &password))
            .is_some()
    }
}
