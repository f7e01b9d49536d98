//! Values that may be secret: read from a file or a variable, never shown.

use crate::ConfigError;
use serde::Deserialize;
use std::path::PathBuf;

/// A value that may be secret. `Debug` shows where it comes from, never the value.
#[derive(Clone, Deserialize, derive_more::Debug)]
#[serde(untagged, expecting = "expected text, { file = \"PATH\" } or { env = \"NAME\" }")]
pub enum Secret {
    /// The content of a file, without the line break at its end.
    #[debug("{{ file = {file:?} }}")]
    File { file: PathBuf },
    /// The value of an environment variable.
    #[debug("{{ env = {env:?} }}")]
    Env { env: String },
    /// A value written directly in the configuration. Must not be used for passwords.
    #[debug("\"..\"")]
    Literal(String),
}

impl Secret {
    /// Reads the value. A file is read on every call, so a rotated secret takes effect at the next call.
    pub fn read(&self) -> Result<String, ConfigError> {
        match self {
            Self::Literal(text) => Ok(text.clone()),
            Self::Env { env } => std::env::var(env)
                .map_err(|_| ConfigError(format!("the variable {env} is not set: it should hold a secret"))),
            Self::File { file } => text_file::read(file)
                .map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
                .map_err(|e| ConfigError(format!("cannot read the secret in {}: {e}", file.display()))),
        }
    }

    /// [`Secret::read`] on a blocking thread.
    pub async fn read_async(&self) -> Result<String, ConfigError> {
        let secret = self.clone();
        let read = tokio::task::spawn_blocking(move || secret.read()).await;
        read.map_err(|e| ConfigError(e.to_string()))?
    }
}
