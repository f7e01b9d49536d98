//! Generates shell completions and manual pages from the flags.

use super::Config;
use anyhow::Context;
use clap::{Args, CommandFactory};
use std::path::PathBuf;

/// Print the script that completes commands and flags in a shell.
///
/// The Debian package installs it. Otherwise, for bash: source <(tessaridb completions bash)
#[derive(Clone, Debug, Args)]
pub struct Completions {
    /// The shell that runs the script.
    #[arg(value_enum)]
    pub shell: clap_complete::Shell,
}

impl Completions {
    /// The text of the script.
    pub fn script(&self) -> Vec<u8> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut Config::command(), "tessaridb", &mut script);
        script
    }
}

/// Write the manual pages, one for each command.
#[derive(Clone, Debug, Args)]
#[command(hide = true)]
pub struct Manual {
    /// The directory for the pages. It is created if it is missing.
    pub directory: PathBuf,
}

impl Manual {
    /// Writes the pages.
    ///
    /// # Errors
    /// The directory or a file can't be written.
    pub fn write(&self) -> anyhow::Result<()> {
        std::fs::create_dir_all(&self.directory)
            .and_then(|()| clap_mangen::generate_to(Config::command(), &self.directory))
            .with_context(|| format!("can't write to {}", self.directory.display()))
    }
}
