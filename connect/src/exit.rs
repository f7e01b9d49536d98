//! How a command ends: its errors, their exit codes, and signals.

use crate::config::ConfigError;
use crate::engine::EngineError;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Why a connector failed, or could not start.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The connector file is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The engine has failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Some of the work of a command was not done.
    #[error("{0}")]
    Incomplete(String),
    /// A signal stopped a command before it finished.
    #[error("interrupted: {0}")]
    Interrupted(String),
}

impl ConnectError {
    /// The process's exit status: 1 for incomplete work, 2 for an invalid file, 3 for missing permissions, 4 for a
    /// failed Kafka client, 130 after a signal.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Config(_) => 2,
            Self::Engine(EngineError::Denied(_)) => 3,
            Self::Engine(EngineError::Client(_)) => 4,
            Self::Incomplete(_) => 1,
            Self::Engine(EngineError::Uncommitted(_)) | Self::Interrupted(_) => 130,
        })
    }
}

/// Like [`terminal::outln`], but ignores a closed pipe. The command finishes its work, and exits with its usual status.
macro_rules! outln {
    ($($format:tt)*) => {{
        let line = format!("{}\n", terminal::escape(&format!($($format)*)));
        let _ = std::io::Write::write_all(&mut terminal::out(), line.as_bytes());
    }};
}
pub(crate) use outln;

/// A guard that ends the process with status 4 if the task or thread that holds it panics. The string names that task.
///
/// Nothing waits for a background task, so without this guard the connector would seem healthy after the task has died.
/// A panic hook is not used, because it would also fire for caught panics, such as a panic while decoding one record.
pub(crate) struct ExitOnPanic(pub &'static str);

impl Drop for ExitOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            exit_at_once(&format!("{} failed", self.0));
        }
    }
}

/// Ends the process with status 4 because of a bug. Nothing is committed or closed.
#[allow(unsafe_code)]
pub(crate) fn exit_at_once(reason: &str) -> ! {
    tracing::error!("{reason}, so the connector exits: start it again, and report this bug");
    logging::flush();
    // SAFETY: `_exit` has no preconditions. It is used because `exit` would clean up OpenSSL while other threads use
    // it.
    unsafe { libc::_exit(4) }
}

/// Runs a background task with an [`ExitOnPanic`].
pub(crate) async fn exit_on_panic<T>(name: &'static str, task: impl Future<Output = T>) -> T {
    let _guard = ExitOnPanic(name);
    task.await
}

/// Keeps SIGHUP from ending the process. Supervisors and log rotation send it to ask for a reload.
pub fn survive_hangups() {
    let mut hangups = match signal(SignalKind::hangup()) {
        Ok(hangups) => hangups,
        Err(error) => return tracing::warn!(%error, "can't listen for SIGHUP, so it will terminate the connector"),
    };
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("SIGHUP has no effect: restart the connector to apply a changed file");
        }
    });
}

/// Waits for SIGTERM or SIGINT.
pub(crate) async fn stop_signal() {
    let (Ok(mut terminated), Ok(mut interrupted)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminated.recv() => {}
        _ = interrupted.recv() => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_in_a_background_task_ends_the_process() {
        const IN_CHILD: &str = "CONNECT_TEST_PANICS";
        if std::env::var_os(IN_CHILD).is_some() {
            let _ = tokio::spawn(exit_on_panic("a task", async { panic!("a bug") })).await;
            return;
        }
        let child = std::process::Command::new(std::env::current_exe().unwrap())
            .arg("a_panic_in_a_background_task_ends_the_process")
            .env(IN_CHILD, "1")
            .output();
        assert_eq!(child.unwrap().status.code(), Some(4));
    }
}
