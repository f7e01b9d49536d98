//! The target of scripts: a local store or a remote node.

use super::remote::Remote;
use auth::Caller;
use ql::exec::{Outcome, Scripts};
use ql::{ErrorDetails, Reason};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::task::JoinError;

/// A store to run scripts on. Clones share it.
#[derive(Clone)]
pub enum ScriptTarget {
    /// A store in this process.
    Local {
        /// The store's data directory.
        path: PathBuf,
        /// The engine that executes scripts.
        scripts: Arc<dyn Scripts>,
        /// The user that runs the script.
        caller: Caller,
        /// The store's runtime.
        runtime: Handle,
    },
    /// A node, reached over HTTP.
    Remote(Arc<Remote>),
}

/// An error from running a script in the store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The script was refused, or one of its statements failed.
    #[error("{0}")]
    Failed(ErrorDetails),
    /// Like `Failed`, but the reason is transient. The statement may have been applied.
    #[error("{0}")]
    Temporary(ErrorDetails),
    /// The store has users, and the client is not authenticated. Nothing was done.
    #[error("{0}")]
    NotAuthenticated(String),
    /// The store is not accessible.
    #[error("{0}")]
    Unusable(String),
    /// The user stopped waiting.
    #[error("stopped waiting for the response; the script's changes may still be applied")]
    Interrupted,
}

impl From<ql::ScriptError> for StoreError {
    fn from(error: ql::ScriptError) -> Self {
        match error.code() {
            ql::Code::Retry | ql::Code::Unknown | ql::Code::Unavailable => Self::Temporary((&error).into()),
            _ => Self::Failed((&error).into()),
        }
    }
}

impl StoreError {
    /// The details of the store's error. Any other error has only a message.
    pub(crate) fn into_details(self) -> ErrorDetails {
        match self {
            Self::Failed(details) | Self::Temporary(details) => details,
            other => other.to_string().into(),
        }
    }

    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::Failed(details) | Self::Temporary(details) => details.reason,
            _ => Reason::Other,
        }
    }

    /// Changes the details, if the error has any.
    pub(crate) fn edited(mut self, edit: impl FnOnce(&mut ErrorDetails)) -> Self {
        if let Self::Failed(details) | Self::Temporary(details) = &mut self {
            edit(details);
        }
        self
    }

    /// Removes the error's place in a script that the user has not written.
    pub(crate) fn without_span(self) -> Self {
        self.edited(|details| details.span = None)
    }

    /// Appends `advice` to the message, and keeps the exit status.
    pub(crate) fn with_advice(self, advice: &str) -> Self {
        match self {
            Self::Unusable(message) => Self::Unusable(format!("{message}; {advice}")),
            Self::NotAuthenticated(message) => Self::NotAuthenticated(format!("{message}; {advice}")),
            other => other.edited(|details| details.message = format!("{}; {advice}", details.message)),
        }
    }
}

/// Parameter values as TessariQL literals, by name.
pub(super) type ParameterSources = BTreeMap<String, String>;

impl ScriptTarget {
    /// Runs a script and returns its results in TessariQL.
    pub(super) async fn execute(&self, script: &str, parameters: &ParameterSources) -> Result<String, StoreError> {
        let (scripts, caller, runtime) = match self {
            Self::Remote(remote) => return remote.execute(script, parameters).await,
            Self::Local {
                scripts,
                caller,
                runtime,
                ..
            } => (scripts.clone(), caller, runtime),
        };
        // Each script needs its own reservation, or their sum would reach the limit of one response.
        let caller = Caller::new(caller.subject.clone(), caller.origin);
        let parameters = ql::parse_parameters(parameters.clone()).map_err(ql::ScriptError::from)?;
        let script = script.to_owned();
        // A task of the store, so that Ctrl-C does not cancel the script midway.
        let running = runtime.spawn(async move { scripts.execute(caller, script.into(), parameters).await });
        let ended = |error: JoinError| StoreError::Unusable(format!("the script ended early: {error}"));
        let results = running.await.map_err(ended)??;
        Ok(results.iter().map(Outcome::to_string).collect())
    }

    /// Prepares a long series of scripts: see [`Remote::open_session`].
    pub(super) async fn open_session(&self) {
        if let Self::Remote(remote) = self {
            remote.open_session().await;
        }
    }

    /// The data directory of a local store, or the address of a remote node.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Local { path, .. } => path.display().to_string(),
            Self::Remote(remote) => remote.address().to_owned(),
        }
    }
}
