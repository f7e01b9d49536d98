//! The target of scripts: a local store or a remote node.

use super::remote::Remote;
use auth::Caller;
use ql::exec::{Outcome, Scripts};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::task::JoinError;

/// A store to run scripts on. Clones share it.
#[derive(Clone)]
pub enum ScriptTarget {
    /// A store in this process.
    Local {
        /// Its folder.
        path: PathBuf,
        /// Its engine.
        scripts: Arc<dyn Scripts>,
        /// The user that runs the script.
        caller: Caller,
        /// The store's runtime.
        runtime: Handle,
    },
    /// A node, reached over HTTP.
    Remote(Arc<Remote>),
}

/// Why a script has no results.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The script was refused, or one of its statements failed.
    #[error("{0}")]
    Failed(String),
    /// The same, for a reason that may pass.
    #[error("{0}")]
    Temporary(String),
    /// The store has users, and none is signed in. Nothing was done.
    #[error("{0}")]
    NotSignedIn(String),
    /// The store is not accessible.
    #[error("{0}")]
    Unusable(String),
    /// The user stopped waiting.
    #[error("the answer was not waited for; what the script changes may still happen")]
    Interrupted,
}

impl From<ql::Error> for StoreError {
    fn from(error: ql::Error) -> Self {
        match error.code() {
            ql::Code::Retry | ql::Code::Unavailable => Self::Temporary(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// Parameter values as TessariQL literals, by name.
pub(super) type ParameterSources = BTreeMap<String, String>;

/// A way to run a script: [`ScriptTarget::execute`] or [`ScriptTarget::execute_json`].
pub(super) type Execute = fn(&ScriptTarget, &str, &ParameterSources) -> Result<String, StoreError>;

impl ScriptTarget {
    /// Runs a script and returns its results in TessariQL. Blocks.
    pub(super) fn execute(&self, script: &str, parameters: &ParameterSources) -> Result<String, StoreError> {
        if let Self::Remote(remote) = self {
            return remote.execute(script, parameters, "text/plain");
        }
        let mut text = String::new();
        for outcome in &self.outcomes(script, parameters)? {
            // Writing to a string cannot fail.
            let _ = write!(text, "{outcome}");
        }
        Ok(text)
    }

    /// The same in JSON, which has more about reads and less about types.
    pub(super) fn execute_json(&self, script: &str, parameters: &ParameterSources) -> Result<String, StoreError> {
        match self {
            Self::Remote(remote) => remote.execute(script, parameters, "application/json"),
            Self::Local { .. } => {
                let results = self.outcomes(script, parameters)?;
                Ok(serde_json::json!({ "results": results }).to_string())
            }
        }
    }

    /// Runs a script on a local store.
    fn outcomes(&self, script: &str, parameters: &ParameterSources) -> Result<Vec<Outcome>, StoreError> {
        let Self::Local {
            scripts,
            caller,
            runtime,
            ..
        } = self
        else {
            return Ok(Vec::new());
        };
        let parameters = ql::parse_parameters(parameters.clone())?;
        let (scripts, caller, script) = (scripts.clone(), caller.clone(), script.to_owned());
        // A task, because the shell may close the store while a thread still waits here.
        let running = runtime.spawn(async move { scripts.execute(caller, script.into(), parameters).await });
        let ended = |error: JoinError| StoreError::Unusable(format!("the script ended early: {error}"));
        Ok(runtime.block_on(running).map_err(ended)??)
    }

    /// The folder or the address.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Local { path, .. } => path.display().to_string(),
            Self::Remote(remote) => remote.address().to_owned(),
        }
    }
}
