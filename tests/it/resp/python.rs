//! Controls an unmodified redis-py, line by line.

use harness::install;
use harness::process::Process;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

pub(crate) struct Python {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Python {
    pub(crate) fn start(process: &Process, ca: Option<&str>) -> Self {
        let mut child = Command::new(install::python())
            .arg(install::program("streams.py"))
            .arg(process.resp.to_string())
            .args(ca)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python runs");
        Self {
            input: child.stdin.take().expect("piped"),
            output: BufReader::new(child.stdout.take().expect("piped")),
            child,
        }
    }

    pub(crate) fn send(&mut self, task: &Value) {
        writeln!(self.input, "{task}").expect("python reads");
    }

    pub(crate) fn response(&mut self) -> Value {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("python responds");
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("a response: {line:?}"))
    }

    pub(crate) fn ask(&mut self, task: &Value) -> Value {
        self.send(task);
        self.response()
    }

    pub(crate) fn connect(&mut self, client: &str, how: Value) -> Value {
        self.ask(&json!({"client": client, "connect": how}))
    }

    pub(crate) fn ok(&mut self, client: &str, method: &str, arguments: Value) -> Value {
        let response = self.ask(&json!({"client": client, "call": method, "args": arguments}));
        assert!(response.get("ok").is_some(), "{method} {arguments}: {response}");
        response["ok"].clone()
    }

    /// Calls a method that must raise an exception. Returns its class and text.
    pub(crate) fn error(&mut self, client: &str, method: &str, arguments: Value) -> (String, String) {
        let response = self.ask(&json!({"client": client, "call": method, "args": arguments}));
        let part = |name: &str| response[name].as_str().map(str::to_owned);
        match (part("error"), part("says")) {
            (Some(class), Some(says)) => (class, says),
            _ => panic!("{method} {arguments}: {response}"),
        }
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
