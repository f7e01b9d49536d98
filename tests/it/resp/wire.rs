//! A RESP client on raw sockets.

use harness::wait::TIMEOUT;
use std::io::{Read, Write};
use std::net::TcpStream;

pub(crate) fn encode_command(arguments: &[&str]) -> String {
    let mut out = format!("*{}\r\n", arguments.len());
    for argument in arguments {
        out += &format!("${}\r\n{argument}\r\n", argument.len());
    }
    out
}

/// The time and the position of each id in a reply.
pub(crate) fn ids(reply: &str) -> Vec<(u64, i64)> {
    let words = reply
        .split([' ', '[', ']', '"'])
        .filter_map(|word| word.split_once('-'));
    words
        .filter_map(|(ms, position)| ms.parse().ok().zip(position.parse().ok()))
        .collect()
}

/// The reply with `T` for the time of each id.
pub(crate) fn timeless(reply: impl ToString) -> String {
    let reply = reply.to_string();
    ids(&reply)
        .iter()
        .fold(reply, |reply, (ms, _)| reply.replace(&format!("{ms:013}-"), "T-"))
}

pub(crate) struct Wire<S> {
    pub(super) stream: S,
}

impl Wire<TcpStream> {
    pub(crate) fn connect(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.set_nodelay(true).expect("nodelay");
        Self { stream }
    }
}

impl<S: Read + Write> Wire<S> {
    /// Sends a command. An error means that the node closed the connection.
    pub(crate) fn send(&mut self, arguments: &[&str]) -> std::io::Result<()> {
        self.stream.write_all(encode_command(arguments).as_bytes())?;
        self.stream.flush()
    }

    pub(crate) fn line(&mut self) -> Option<String> {
        let mut line = Vec::new();
        loop {
            let mut byte = [0];
            match self.stream.read(&mut byte) {
                Ok(1) => line.push(byte[0]),
                _ => return None,
            }
            if line.ends_with(b"\r\n") {
                line.truncate(line.len() - 2);
                return String::from_utf8(line).ok();
            }
        }
    }

    /// The next reply, with its parts separated by spaces; `None` if the node closed the connection.
    pub(crate) fn next(&mut self) -> Option<String> {
        let line = self.line()?;
        let count = || line[1..].parse::<i64>().expect("a number");
        match line.as_bytes().first()? {
            b'$' if count() >= 0 => {
                let mut bytes = vec![0; count() as usize + 2];
                self.stream.read_exact(&mut bytes).ok()?;
                bytes.truncate(bytes.len() - 2);
                String::from_utf8(bytes).ok()
            }
            b'*' if count() >= 0 => {
                let parts: Option<Vec<String>> = (0..count()).map(|_| self.next()).collect();
                Some(format!("[{}]", parts?.join(" ")))
            }
            _ => Some(line),
        }
    }

    pub(crate) fn ask(&mut self, arguments: &[&str]) -> String {
        self.send(arguments).expect("the node takes it");
        self.next().expect("a response")
    }

    /// Asks a command whose arguments are separated by spaces.
    pub(crate) fn run(&mut self, command: &str) -> String {
        self.ask(&command.split(' ').collect::<Vec<_>>())
    }

    /// The id of the first entry of a stream.
    pub(crate) fn first_id(&mut self, key: &str) -> String {
        let (ms, position) = ids(&self.run(&format!("XRANGE {key} - + COUNT 1")))[0];
        format!("{ms}-{position}")
    }

    pub(super) fn is_closed(&mut self) -> bool {
        let mut rest = Vec::new();
        // Closed, or reset if the node did not read everything.
        match self.stream.read_to_end(&mut rest) {
            Ok(_) => rest.is_empty(),
            Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }
}
