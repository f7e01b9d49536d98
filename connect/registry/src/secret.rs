//! Values that may be secret: read from a file or a variable, never shown.

use serde::Deserialize;
use std::path::PathBuf;

/// A value that may be secret. `Debug` shows where it comes from, never the value.
#[derive(Clone, Deserialize, derive_more::Debug)]
#[serde(untagged, expecting = "expected text, { file = \"PATH\" } or { env = \"NAME\" }")]
pub enum Secret {
    /// The content of a file, without the line break at its end.
    #[debug("{{ file = {file:?} }}")]
    File {
        /// Where it is.
        file: PathBuf,
    },
    /// The value of an environment variable.
    #[debug("{{ env = {env:?} }}")]
    Env {
        /// The variable's name.
        env: String,
    },
    /// The text itself. Not for passwords.
    #[debug("\"..\"")]
    Literal(String),
}

/// A secret cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// Its file cannot be read.
    #[error("cannot read the secret in {path}: {source}")]
    File {
        /// Where it should be.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// Its variable is not set, or is not UTF-8.
    #[error("the variable {0} is not set: it should hold a secret")]
    Env(String),
}

impl Secret {
    /// Reads the value. Files are read each time, so that a rotated secret is taken at the next call.
    pub fn read(&self) -> Result<String, SecretError> {
        match self {
            Self::Literal(text) => Ok(text.clone()),
            Self::Env { env } => std::env::var(env).map_err(|_| SecretError::Env(env.clone())),
            Self::File { file } => std::fs::read_to_string(file)
                .map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
                .map_err(|source| SecretError::File {
                    path: file.clone(),
                    source,
                }),
        }
    }
}
