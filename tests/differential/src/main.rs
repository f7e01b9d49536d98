//! `differential record | check | compare | replay [scenario..]`.
//!
//! - `record` runs Apache Kafka and writes its responses to `recorded/`.
//! - `check` runs Apache Kafka and compares its responses with the recording. They must be equal.
//! - `compare` runs both servers; `replay` runs tessaridb and uses the recorded responses of Kafka.
//!
//! Kafka's jars are expected in `$KAFKA_HOME` (default `target/kafka`), and downloaded with Maven if missing.
//! The tessaridb program is `$TESSARIDB` (default `target/debug/tessaridb`).

use anyhow::{Context, Result, bail};
use differential::kafka::Kafka;
use differential::scenarios::{Scenario, Setup};
use differential::{recording, run};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

fn main() -> ExitCode {
    match modes() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(2)
        }
    }
}

fn modes() -> Result<bool> {
    let mut arguments = std::env::args().skip(1);
    let mode = arguments.next().context("record, check, compare or replay?")?;
    let filters: Vec<String> = arguments.collect();
    let chosen = run::chosen(&filters);
    match mode.as_str() {
        "record" => {
            let directory = recording::directory();
            let runs = on_kafka(&chosen)?;
            for (scenario, exchanges) in &runs {
                recording::write(&directory, scenario, exchanges)?;
            }
            for stale in recording::recorded(&directory)?.iter().filter(|_| filters.is_empty()) {
                if !runs.contains_key(stale) {
                    fs::remove_file(directory.join(format!("{stale}.jsonl")))?;
                }
            }
            println!(
                "{} exchanges in {} scenarios",
                runs.values().map(Vec::len).sum::<usize>(),
                runs.len()
            );
            Ok(true)
        }
        "check" => {
            let found = run::differences(&run::recorded(&chosen)?, &on_kafka(&chosen)?)?;
            for difference in &found {
                println!("{difference}");
            }
            println!("{} differences between Kafka and its recording", found.len());
            Ok(found.is_empty())
        }
        "compare" => replay(&on_kafka(&chosen)?),
        "replay" => replay(&run::recorded(&chosen)?),
        other => bail!("unknown mode {other}"),
    }
}

fn on_kafka(chosen: &[Scenario]) -> Result<run::Runs> {
    let mut runs = run::Runs::new();
    for setup in [Setup::Declared, Setup::Plain] {
        let own: Vec<Scenario> = chosen.iter().copied().filter(|one| one.setup() == setup).collect();
        if !own.is_empty() {
            let kafka = Kafka::start(setup)?;
            runs.extend(run::all(kafka.address, &own)?);
        }
    }
    Ok(runs)
}

fn replay(kafka: &run::Runs) -> Result<bool> {
    let binary = match std::env::var_os("TESSARIDB") {
        Some(binary) => PathBuf::from(binary),
        None => Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/debug/tessaridb"),
    };
    Ok(run::replay(&binary, Setup::Declared, kafka)? & run::replay(&binary, Setup::Plain, kafka)?)
}
