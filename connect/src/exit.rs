//! How a command ends: its errors, their exit codes, and signals.

use crate::config::ConfigError;
use crate::engine::EngineError;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Why a connector ended, or did not begin.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The connector file is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The engine cannot go on.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Some of the work of a command was not done.
    #[error("{0}")]
    Incomplete(String),
    /// A signal ended a command before its end.
    #[error("interrupted: {0}")]
    Interrupted(String),
}

impl ConnectError {
    /// The process's exit status: 1 for work that was not done, 2 for a wrong file, 3 for missing rights, 4 for a
    /// client that cannot go on, 130 after a signal.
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

/// Keeps SIGHUP from ending the process. Supervisors and log rotation send it to ask for a reload.
pub fn survive_hangups() {
    let mut hangups = match signal(SignalKind::hangup()) {
        Ok(hangups) => hangups,
        Err(error) => return tracing::warn!(%error, "can't listen for SIGHUP, so it will end the connector"),
    };
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("SIGHUP has no effect: restart the connector to apply a changed file");
        }
    });
}

/// Ready at SIGTERM or SIGINT.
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
