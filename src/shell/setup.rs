//! `tessaridb export` and `tessaridb apply`. The node makes the plan: see `ql::exec::setup`.

use crate::admin::is_confirmed;
use crate::store::{ParameterSources, StoreError};
use crate::{Shell, ShellOutcome, can_ask};
use ql::ast::{Setup, Statement};
use ql::{Reason, SourceWordKind, Value, source_words};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use terminal::{errln, shell_word};

/// The exit status of a dry run that has found differences.
const DIFFERS: u8 = 3;
/// How many of the passwords without a value are named.
const NAMED_PASSWORDS: usize = 3;

/// The arguments of `tessaridb apply`.
#[derive(Clone, Debug, clap::Args)]
pub struct ApplyArgs {
    /// The declarations, as `tessaridb export` prints them; - means standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Print the changes, but make none. The exit status is 3 if there are any.
    #[arg(long)]
    dry_run: bool,

    /// Also drop the topics, queues, users and quotas that the file's databases have, but the file lacks.
    #[arg(long)]
    prune: bool,

    /// Let --prune drop this topic although applications use it. Give its full name. Can be repeated.
    #[arg(long = "drop", value_name = "TOPIC", requires = "prune")]
    dropped_topics: Vec<String>,

    /// Read PASSWORD $NAME from the file NAME in this directory. Without such a file, it is the environment variable
    /// NAME.
    #[arg(long, value_name = "DIRECTORY")]
    secrets: Option<PathBuf>,

    /// Make changes that delete records without asking.
    #[arg(long, short)]
    yes: bool,
}

impl Shell {
    /// Prints the store's declarations. Returns the exit status.
    pub fn export(&self) -> u8 {
        exit_status(self.contact().and_then(|()| {
            let setup = self.info("INFO FOR SETUP").map_err(|error| {
                error.without_span().edited(|details| {
                    if details.reason == Reason::Syntax {
                        details.message = "the member's release has no `export`; upgrade it".to_owned();
                    }
                })
            })?;
            print(setup.as_str().unwrap_or_default()).map(|()| 0)
        }))
    }
}

impl ApplyArgs {
    /// Applies the file to the store of `shell`. Returns the exit status.
    pub fn run(&self, shell: Shell) -> u8 {
        exit_status(self.apply(shell))
    }

    fn apply(&self, mut shell: Shell) -> Result<u8, StoreError> {
        let setup = match self.file.to_str() {
            Some("-") => text_file::read_from(io::stdin()),
            _ => text_file::read(&self.file),
        };
        let setup = setup.map_err(|error| unreadable(&self.file, &error))?;
        // A failed export leaves such a file, and every store would match it.
        if source_words(&setup).is_empty() {
            return Err(unreadable(&self.file, &"the file has no statement"));
        }
        shell.parameters = self.passwords(&setup)?;
        shell.contact()?;
        let plan = self.send(&shell, None, &setup)?;
        print(&describe(&plan))?;
        let changes = plan.field("changes").items();
        let count = match changes.len() {
            0 => return print("The store matches the file.\n").map(|()| 0),
            1 => "1 change".to_owned(),
            count => format!("{count} changes"),
        };
        if self.dry_run {
            return print(&format!("The store differs by {count}. This was a dry run.\n")).map(|()| DIFFERS);
        }
        if changes.iter().any(deletes) && !self.yes && !(can_ask() && is_confirmed("Delete this data? [y/N] ")) {
            let why = "nothing was changed, because some changes delete data; confirm them on a terminal, or add --yes";
            return Err(StoreError::Failed(why.into()));
        }
        self.send(&shell, plan.field("id").as_str(), &setup)?;
        // The store has changed, so a closed output must not look like a refusal.
        let _ = print(&format!("Applied {count}.\n"));
        Ok(0)
    }

    /// Runs PLAN, or APPLY if the id of a `plan` is given. An error names its line of the file.
    fn send(&self, shell: &Shell, plan: Option<&str>, setup: &str) -> Result<Value, StoreError> {
        let head = Statement::Setup(Setup {
            plan: plan.map(str::to_owned),
            prune: self.prune.then(|| self.dropped_topics.clone()),
            statements: Vec::new(),
        });
        let head = format!("{head};");
        shell.info(&format!("{head}{setup}")).map_err(|error| {
            error.edited(
                |details| match details.span.take().map(|span| span.start.checked_sub(head.len())) {
                    Some(Some(at)) => details.message = format!("{}: {}", self.place(setup, at), details.message),
                    Some(None) if details.reason == Reason::Syntax => {
                        details.message = "the member's release has no `apply`; upgrade it".to_owned();
                    }
                    _ => {}
                },
            )
        })
    }

    fn place(&self, setup: &str, at: usize) -> String {
        let line = 1 + setup.bytes().take(at).filter(|byte| *byte == b'\n').count();
        format!("{}, line {line}", self.file.display())
    }

    /// The values of the setup's parameters. Those without a value are left out.
    fn passwords(&self, setup: &str) -> Result<ParameterSources, StoreError> {
        if let Some(directory) = &self.secrets {
            directory.read_dir().map_err(|error| unreadable(directory, &error))?;
        }
        let mut passwords = ParameterSources::new();
        for [before, word] in source_words(setup).array_windows() {
            let parameter = word.text(setup).strip_prefix('$');
            let Some(name) = parameter.filter(|_| word.kind == SourceWordKind::Literal) else {
                continue;
            };
            // Anywhere else, a file could make the plan or the store show any variable of a CI job.
            if !before.text(setup).eq_ignore_ascii_case("PASSWORD") {
                let why = format!(
                    "{}: only a PASSWORD can be a parameter",
                    self.place(setup, word.span.start)
                );
                return Err(StoreError::Failed(why.into()));
            }
            if let Some(password) = self.password(name)? {
                passwords.insert(name.to_owned(), Value::from(password).to_string());
            }
        }
        Ok(passwords)
    }

    fn password(&self, name: &str) -> Result<Option<String>, StoreError> {
        if let Some(file) = self.secrets.as_ref().map(|directory| directory.join(name)) {
            match text_file::read(&file).map(|text| text.trim_end_matches('\n').to_owned()) {
                Ok(text) if text.contains('\n') => return Err(unreadable(&file, &"a password has only one line")),
                Ok(text) => return Ok(Some(text)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(unreadable(&file, &error)),
            }
        }
        // CI services set a variable to the empty text if its secret is missing.
        let value = std::env::var_os(name).filter(|value| !value.is_empty());
        let text = value.map(|value| value.into_string()).transpose();
        text.map_err(|_| StoreError::Unusable(format!("the variable {name} is not UTF-8")))
    }
}

fn deletes(change: &Value) -> bool {
    *change.field("deletes") == Value::Bool(true)
}

/// The plan as statements with comments.
fn describe(plan: &Value) -> String {
    let texts = |name| plan.field(name).items().iter().filter_map(Value::as_str);
    let mut text = String::new();
    for change in plan.field("changes").items() {
        text += change.field("statement").as_str().unwrap_or_default();
        let warning = deletes(change).then_some("DELETES DATA");
        match Vec::from_iter(warning.into_iter().chain(change.field("note").as_str())) {
            comments if comments.is_empty() => text += ";\n",
            comments => text += &format!(";  -- {}\n", comments.join("; ")),
        }
    }
    text.extend(texts("notes").map(|note| format!("-- {}\n", terminal::escape(note))));
    for topic in texts("kept") {
        let word = shell_word(topic);
        text += &format!("-- The topic {topic} stays, because applications use it. To drop it, add --drop {word}\n");
    }
    let named = Vec::from_iter(texts("unbound").take(NAMED_PASSWORDS)).join(", $");
    let more = match texts("unbound").count() {
        0 => return text,
        count if count > NAMED_PASSWORDS => format!(" and {} more", count - NAMED_PASSWORDS),
        _ => String::new(),
    };
    text + &format!("-- These passwords have no value, and stay unchanged: ${named}{more}\n")
}

fn unreadable(path: &Path, why: &dyn std::fmt::Display) -> StoreError {
    StoreError::Unusable(format!("{}: {why}", path.display()))
}

fn print(text: &str) -> Result<(), StoreError> {
    let written = terminal::out().write_all(text.as_bytes());
    written.map_err(|error| StoreError::Unusable(format!("the output can't be written: {error}")))
}

fn exit_status(result: Result<u8, StoreError>) -> u8 {
    result.unwrap_or_else(|error| {
        errln!("tessaridb: {error}");
        ShellOutcome::from(error) as u8
    })
}
