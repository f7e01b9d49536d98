//! Recorded responses: one file per scenario, one exchange per line.

use crate::session::Exchange;
use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};

/// The directory with Apache Kafka's responses.
pub fn directory() -> PathBuf {
    crate::directory().join("recorded")
}

fn file(directory: &Path, scenario: &str) -> PathBuf {
    directory.join(format!("{scenario}.jsonl"))
}

/// Writes the exchanges of `scenario`.
pub fn write(directory: &Path, scenario: &str, exchanges: &[Exchange]) -> Result<()> {
    let mut text = String::new();
    for exchange in exchanges {
        text.push_str(&serde_json::to_string(exchange)?);
        text.push('\n');
    }
    fs::create_dir_all(directory)?;
    fs::write(file(directory, scenario), text).with_context(|| format!("writing the recording of {scenario}"))
}

/// Reads the recorded exchanges of `scenario`.
pub fn read(directory: &Path, scenario: &str) -> Result<Vec<Exchange>> {
    let path = file(directory, scenario);
    let text = fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    text.lines()
        .map(|line| serde_json::from_str(line).with_context(|| format!("in {}", path.display())))
        .collect()
}

/// The recorded scenarios.
pub fn recorded(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        if let Some(name) = entry?.file_name().to_str().and_then(|name| name.strip_suffix(".jsonl")) {
            names.push(name.to_owned());
        }
    }
    names.sort();
    Ok(names)
}
