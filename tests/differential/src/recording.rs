//! Recorded responses: one file per scenario, one exchange per line.

use crate::session::Exchange;
use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};

/// The folder with Apache Kafka's responses.
pub fn folder() -> PathBuf {
    crate::folder().join("recorded")
}

fn file(folder: &Path, scenario: &str) -> PathBuf {
    folder.join(format!("{scenario}.jsonl"))
}

/// Writes the exchanges of `scenario`.
pub fn write(folder: &Path, scenario: &str, exchanges: &[Exchange]) -> Result<()> {
    let mut text = String::new();
    for exchange in exchanges {
        text.push_str(&serde_json::to_string(exchange)?);
        text.push('\n');
    }
    fs::create_dir_all(folder)?;
    fs::write(file(folder, scenario), text).with_context(|| format!("writing the recording of {scenario}"))
}

/// Reads the recorded exchanges of `scenario`.
pub fn read(folder: &Path, scenario: &str) -> Result<Vec<Exchange>> {
    let path = file(folder, scenario);
    let text = fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    text.lines()
        .map(|line| serde_json::from_str(line).with_context(|| format!("in {}", path.display())))
        .collect()
}

/// The recorded scenarios.
pub fn recorded(folder: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        if let Some(name) = entry?.file_name().to_str().and_then(|name| name.strip_suffix(".jsonl")) {
            names.push(name.to_owned());
        }
    }
    names.sort();
    Ok(names)
}
