//! The commands that write and read files, beside kcat on the Kafka port. The CPU time is that of the node and the
//! command together.

use super::Row;
use super::side::Side;
use super::topic::Topic;
use super::trial::{Sample, Stopwatch, Trial, check_count, run};
use crate::compare::machine::settle;
use anyhow::{Result, ensure};
use serde::de::IgnoredAny;
use std::fs;
use std::path::{Path, PathBuf};

pub(super) const ROWS: &[Row] = &[
    Row::new("produce", "record", "kcat", produce),
    Row::new("consume", "record", "kcat", consume),
    Row::new("consume-json", "record", "kcat -J", |side| {
        print_json(side, |topic, _| {
            ["consume", topic, "--from-beginning", "--until-end"]
                .map(String::from)
                .to_vec()
        })
    }),
    Row::new("export", "record", "kcat -J", |side| {
        print_json(side, |topic, records| {
            vec![format!("--execute=READ FROM {topic} LIMIT {records}")]
        })
    }),
];

/// The standard input and output of a command.
pub struct Lines {
    pub input: PathBuf,
    pub output: PathBuf,
    pub records: u64,
}

impl Lines {
    /// Writes the input, with this number of small or large records.
    pub fn write(side: &mut Side, small: u64, large: u64) -> Result<Self> {
        let input = side.dir.join("input");
        let records = side.input.count(small, large);
        side.input.write_lines(&input, records)?;
        Ok(Self {
            input,
            output: side.dir.join("output"),
            records,
        })
    }

    /// Checks that the output equals the input, and deletes the output.
    pub fn check_copy(&self) -> Result<()> {
        ensure!(
            fs::read(&self.input)? == fs::read(&self.output)?,
            "the output differs from the input"
        );
        Ok(fs::remove_file(&self.output)?)
    }
}

/// The arguments of kcat, except for the broker.
pub fn kcat_produce(topic: &Topic) -> String {
    // Without idempotence, a retry could reorder the lines.
    format!("-P -q -t {} -p 0 -Xenable.idempotence=true", topic.name)
}

/// Like [`kcat_produce`]. By default, kcat pauses for up to a second whenever its queue is full, and at the end.
pub fn kcat_consume(topic: &Topic, records: u64) -> String {
    let no_pauses = "-Xqueued.min.messages=10000000 -Xqueued.max.messages.kbytes=1000000 -Xfetch.wait.max.ms=10";
    format!("-C -q -t {} -p 0 -o 0 -c {records} {no_pauses}", topic.name)
}

/// Runs kcat with the arguments in `theirs`, or tessaridb with `ours`.
fn time(side: &Side, topic: &Topic, lines: &Lines, theirs: &str, ours: &[&str]) -> Result<Sample> {
    let at = format!("--at=127.0.0.1:{}", side.http());
    let (program, args) = if side.is_peer {
        let args = theirs.split(' ').chain(["-b", &topic.bootstrap]);
        (Path::new("kcat"), args.collect())
    } else {
        (side.program.as_path(), [ours, &[at.as_str()]].concat())
    };
    let watch = Stopwatch::start(&topic.pids());
    let command_cpu_s = run(program, &args, &lines.input, &lines.output)?;
    let mut sample = watch.stop(lines.records as f64);
    sample.cpu_s += command_cpu_s;
    Ok(sample)
}

fn produce(mut side: Side) -> Result<Trial> {
    let node = side.node(&[])?;
    let lines = Lines::write(&mut side, 500_000, 40_000)?;
    Ok(Trial::new(node.pids(), move || {
        let topic = Topic::new(node.clone(), 1)?;
        let sample = time(&side, &topic, &lines, &kcat_produce(&topic), &["produce", &topic.name])?;
        check_count("stored records", topic.records()?, lines.records)?;
        Ok(sample)
    }))
}

/// A topic to which kcat has written the lines.
fn filled(side: &Side, lines: &Lines) -> Result<Topic> {
    let topic = Topic::new(side.node(&[])?, 1)?;
    let args = format!("{} -b {}", kcat_produce(&topic), topic.bootstrap);
    run(
        Path::new("kcat"),
        &Vec::from_iter(args.split(' ')),
        &lines.input,
        &lines.output,
    )?;
    settle(&topic.pids());
    Ok(topic)
}

fn consume(mut side: Side) -> Result<Trial> {
    let lines = Lines::write(&mut side, 500_000, 40_000)?;
    let topic = filled(&side, &lines)?;
    Ok(Trial::new(topic.pids(), move || {
        let ours = ["consume", &topic.name, "--from-beginning", "--until-end"];
        let sample = time(&side, &topic, &lines, &kcat_consume(&topic, lines.records), &ours)?;
        lines.check_copy()?;
        Ok(sample)
    }))
}

/// `command` returns the arguments that print a topic with so many records.
fn print_json(mut side: Side, command: fn(&str, u64) -> Vec<String>) -> Result<Trial> {
    let lines = Lines::write(&mut side, 150_000, 15_000)?;
    let topic = filled(&side, &lines)?;
    let theirs = format!("{} -J", kcat_consume(&topic, lines.records));
    let command = command(&topic.name, lines.records);
    Ok(Trial::new(topic.pids(), move || {
        let ours = Vec::from_iter(command.iter().map(String::as_str).chain(["--format=json"]));
        let sample = time(&side, &topic, &lines, &theirs, &ours)?;
        let printed = fs::read_to_string(&lines.output)?;
        fs::remove_file(&lines.output)?;
        let valid = printed
            .lines()
            .filter(|line| serde_json::from_str::<IgnoredAny>(line).is_ok());
        check_count("lines of JSON", valid.count() as u64, lines.records)?;
        Ok(sample)
    }))
}
