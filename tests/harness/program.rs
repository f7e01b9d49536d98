//! Runs a program, and waits for what it prints.

use crate::wait::{TIMEOUT, eventually};
use std::io::Write;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

/// A program whose standard output a test reads. Dropping it kills the program.
pub struct Program {
    /// The process.
    pub child: Child,
    lines: Receiver<String>,
    /// The lines so far, up to the last one that a test waited for.
    pub printed: Vec<String>,
}

impl Program {
    /// Starts the command, and collects its standard output.
    pub fn start(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let out = BufReader::new(child.stdout.take().expect("piped")).lines();
        let (sender, lines) = channel();
        std::thread::spawn(move || out.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self {
            child,
            lines,
            printed: Vec::new(),
        }
    }

    /// Reads lines until one contains this text.
    pub fn until(&mut self, text: &str) {
        self.until_all(&[text]);
    }

    /// Reads lines until each of these texts was in one, in any order.
    pub fn until_all(&mut self, texts: &[&str]) {
        let start = Instant::now();
        let mut missing = texts.to_vec();
        while !missing.is_empty() {
            let left = (2 * TIMEOUT).saturating_sub(start.elapsed());
            let line = self.lines.recv_timeout(left);
            let line = line.unwrap_or_else(|_| panic!("{missing:?} is not printed: {:#?}", self.printed));
            missing.retain(|text| !line.contains(*text));
            self.printed.push(line);
        }
    }

    /// Waits until the program ends.
    pub fn ended(&mut self) -> ExitStatus {
        eventually("the program ends", || {
            self.child.try_wait().expect("wait").ok_or(&self.printed)
        })
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a program with this input and returns its output. A failure fails the test.
pub fn piped(command: &mut Command, input: &[u8]) -> Vec<u8> {
    try_piped(command, input).unwrap_or_else(|error| panic!("{error}"))
}

/// Like [`piped`], but a failure returns the program's errors.
pub fn try_piped(command: &mut Command, input: &[u8]) -> Result<Vec<u8>, String> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let mut stdin = child.stdin.take().expect("piped");
    let out = std::thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(input));
        child.wait_with_output().expect("its end")
    });
    if !out.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&out.stderr)));
    }
    Ok(out.stdout)
}
