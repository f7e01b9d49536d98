//! The command line of `tessaridb connect`. It only parses the arguments and calls the library.

use clap::{Args, Parser, Subcommand, ValueEnum};
use logging::{FlushOnDrop, LogOutput};
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;
use tessaridb_connect::config::{ConnectorConfig, MigrationConfig};
use tessaridb_connect::exit::{ConnectError, survive_hangups};
use tessaridb_connect::observe::Terminal;
use tessaridb_connect::{check, connector, migrator, produce, redrive};
use tracing_subscriber::EnvFilter;

const VERSION: &str = build_version::version!();

/// Deliver each record of Kafka topics to your code (a "run"), and commit only the records that it accepts.
#[derive(Debug, Parser)]
#[command(name = "tessaridb connect", version = VERSION, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,

    /// Format of log lines.
    #[arg(long, global = true, value_enum, default_value = "text")]
    log_format: LogFormat,

    /// Log level: error, warn, info, debug, trace, or a filter.
    #[arg(long, global = true, env = "TESSARIDB_LOG", default_value = "info")]
    log: String,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the connector that a file describes.
    #[command(after_help = EXAMPLE_FILE)]
    Run(File),

    /// Check that the connector can do its work, and name the permissions that are missing.
    #[command(after_help = EXAMPLE_FILE)]
    Check(File),

    /// Publish records from standard input: one JSON object per line, {"key": .., "value": .., "headers": [..]}.
    Produce {
        #[command(flatten)]
        file: File,

        /// The topic to write to.
        #[arg(long)]
        topic: String,

        /// Print only the results of records that failed.
        #[arg(long, short)]
        quiet: bool,
    },

    /// Hand dead letters to the handler again. Stop the connector first.
    Redrive {
        #[command(flatten)]
        file: File,

        #[command(flatten)]
        selection: redrive::Selection,

        /// List the dead letters, and deliver nothing.
        #[arg(long)]
        dry_run: bool,
    },

    /// Migrate topics from Kafka into a store, with their offsets, groups, settings and ACLs.
    Move {
        /// The step of the migration.
        #[arg(value_enum)]
        step: migrator::MigrationStep,

        /// The connector file, with the sections `kafka` and `move`.
        file: PathBuf,
    },
}

const EXAMPLE_FILE: &str = r#"A connector file:
  [kafka]
  bootstrap.servers = "127.0.0.1:9092"    # or: properties = "client.properties"
  group.id = "fraud"
  [source]
  topics = ["payments"]
  [deliver]
  url = "http://127.0.0.1:8080/checks""#;

#[derive(Debug, Args)]
struct File {
    /// The connector file (TOML). In its section `kafka`, properties = "client.properties" reads the settings of a
    /// Java client.
    #[arg(value_name = "FILE")]
    path: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    /// One line of text.
    Text,
    /// One JSON object per line.
    Json,
}

fn main() -> ExitCode {
    let _flush = FlushOnDrop;
    let arguments = Arguments::parse();
    let terminal = std::io::stderr().is_terminal().then(Terminal::default);
    if let Err(e) = log(&arguments, terminal.clone()) {
        return fail(&e, ExitCode::from(2));
    }
    match execute(arguments.command, terminal) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => fail(&e, e.exit_code()),
    }
}

#[tokio::main]
async fn execute(command: Command, terminal: Option<Terminal>) -> Result<(), ConnectError> {
    match command {
        Command::Run(file) => {
            // On a terminal, SIGHUP keeps its default action, so the connector exits when the terminal closes.
            if terminal.is_none() {
                survive_hangups();
            }
            connector::run(ConnectorConfig::load(&file.path)?, terminal).await
        }
        Command::Check(file) => check::run(&ConnectorConfig::load(&file.path)?).await,
        Command::Produce { file, topic, quiet } => {
            produce::run(&ConnectorConfig::load(&file.path)?, topic, quiet).await
        }
        Command::Redrive {
            file,
            selection,
            dry_run,
        } => redrive::run(ConnectorConfig::load(&file.path)?, selection, dry_run).await,
        Command::Move { step, file } => migrator::run(step, MigrationConfig::load(&file)?, terminal).await,
    }
}

fn fail(error: &dyn std::fmt::Display, code: ExitCode) -> ExitCode {
    logging::write_last(&format!("tessaridb connect: {error}"));
    code
}

fn log(arguments: &Arguments, terminal: Option<Terminal>) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(&arguments.log).map_err(|e| anyhow::anyhow!("--log {}: {e}", arguments.log))?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
    // On a terminal, and in the other commands, log lines must stay in order with the remaining output.
    if terminal.is_none() && matches!(arguments.command, Command::Run(_)) {
        logging::start()?;
    }
    let output = LogOutput {
        is_important: |_| false,
    };
    match (arguments.log_format, terminal) {
        (LogFormat::Json, _) => builder.json().with_writer(output).init(),
        (LogFormat::Text, Some(terminal)) => builder.with_writer(move || terminal.clone()).init(),
        (LogFormat::Text, None) => builder.with_writer(output).init(),
    }
    Ok(())
}
