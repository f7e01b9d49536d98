//! `connect move`: migrates topics from Kafka into a store, and preserves their offsets. docs/internals/move-in.md has
//! the design.
//!
//! The migrator only reads Kafka, and keeps no state between commands. It runs on one blocking thread. Only its
//! requests to the store run as tasks.

mod acls;
mod clients;
mod compare;
mod kafka;
mod keys;
mod plan;
mod progress;
mod reader;
mod report;
mod retention;
mod round;
mod staying;
mod steps;
mod store;
mod stored;
mod survey;
mod transfer;
mod verify;

use crate::config::MigrationConfig;
use crate::exit::ConnectError;
use crate::observe::Terminal;
use kafka::SourceCluster;
use migration_api::MigrationScope;
use report::Report;
use std::collections::BTreeSet;
use store::StoreClient;

/// A step of a migration. Each may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum MigrationStep {
    /// List what will be migrated, what blocks the migration, and what will differ. Changes nothing.
    Plan,
    /// Copy the records while the applications run. Clients of the store can't see the topics yet.
    Copy,
    /// Cut over: check that the clients have stopped, copy the remaining records, and make the topics visible.
    Finish,
    /// Compare all records, and find clients that still use Kafka.
    Verify,
}

/// Why a migration step did not complete.
#[derive(Debug, thiserror::Error)]
enum StepError {
    /// The migration is blocked, for reasons that the report has printed.
    #[error("see the lines that begin with `blocks`")]
    Blocked,
    /// Kafka or the store changed during the step, so another attempt may succeed.
    #[error("{0}")]
    Changed(String),
    /// The step failed, and the operator must intervene.
    #[error("{0}")]
    Failed(String),
}

/// The clients and state of one `connect move` command.
struct Migrator {
    config: MigrationConfig,
    kafka: SourceCluster,
    store: StoreClient,
    scope: MigrationScope,
    report: Report,
    /// Whether reads keep to `move.rate`. `finish` does not, because the applications are stopped and waiting.
    is_throttled: bool,
    terminal: Option<Terminal>,
    /// The topics for which this command has seen a copy in the store. If such a copy later disappears, the operator
    /// has cancelled that topic's migration.
    seen: BTreeSet<String>,
    /// The topics that this command has begun to copy again from scratch, discarding their earlier copy in the store.
    renewed: BTreeSet<String>,
}

/// Runs a step, and prints its findings. Every failure except an invalid configuration is [`ConnectError::Incomplete`].
#[allow(unsafe_code)]
pub async fn run(step: MigrationStep, config: MigrationConfig, terminal: Option<Terminal>) -> Result<(), ConnectError> {
    // Make glibc return large freed buffers to the operating system. By default it keeps them for each thread, so large
    // records would inflate the memory use.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: the calls only change limits of the allocator.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 4 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 8 << 20);
    }
    let client = StoreClient::new(&config.section)?;
    let store = client.clone();
    let work = tokio::task::spawn_blocking(move || {
        let kafka = SourceCluster::connect(&config.kafka)?;
        let scope = MigrationScope {
            cluster: kafka.id()?,
            database: config.section.database.clone(),
        };
        let mut migrator = Migrator {
            config,
            kafka,
            store,
            scope,
            report: Report::default(),
            is_throttled: step != MigrationStep::Finish,
            terminal,
            seen: BTreeSet::new(),
            renewed: BTreeSet::new(),
        };
        match step {
            MigrationStep::Plan => migrator.plan(),
            MigrationStep::Copy => migrator.copy(),
            MigrationStep::Finish => migrator.finish(),
            MigrationStep::Verify => migrator.verify(),
        }
    });
    let result = joined(work.await);
    client.close().await;
    result.map_err(|e| ConnectError::Incomplete(e.to_string()))
}

/// Unwraps the result of a task, and turns a panic into `StepError::Failed`.
fn joined<T>(result: Result<Result<T, StepError>, tokio::task::JoinError>) -> Result<T, StepError> {
    result.map_err(|e| StepError::Failed(format!("{e}: repeat the command, and report this bug")))?
}

/// Repeats `attempt` while it fails with [`StepError::Changed`], a limited number of times.
fn repeat<T>(mut attempt: impl FnMut() -> Result<T, StepError>) -> Result<T, StepError> {
    const MAX_ATTEMPTS: usize = 20;
    for _ in 1..MAX_ATTEMPTS {
        match attempt() {
            Err(StepError::Changed(reason)) => tracing::info!("{reason}; trying again"),
            result => return result,
        }
        // The pause is random, so that two concurrent migrators do not keep colliding.
        std::thread::sleep(std::time::Duration::from_millis(rand::random_range(100..700)));
    }
    attempt().map_err(|error| match error {
        StepError::Changed(reason) => StepError::Failed(format!(
            "{reason}. {MAX_ATTEMPTS} attempts have failed: repeat the command"
        )),
        error => error,
    })
}

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
