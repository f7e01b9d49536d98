//! `tessaridb produce` and `tessaridb consume`: records as the lines of a pipe.
//!
//! ```text
//!   standard input -> input -> producer -> PRODUCE .. BATCHES          READ BATCHES -> output -> COMMIT GROUP
//! ```

mod client;
mod consume;
mod consumer;
mod decode;
mod input;
mod json;
mod line;
mod output;
mod produce;
mod producer;
mod start;

pub use consume::ConsumeArgs;
pub use produce::ProduceArgs;

use bytes::Bytes;
use terminal::errln;

/// How a line represents a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum LineFormat {
    /// The record's value, unchanged. Flags can add its key.
    Raw,
    /// A JSON object with the key, value, headers, timestamp and partition.
    Json,
}

/// Parses a separator, with kcat's escapes `\t`, `\n`, `\r` and `\xNN`.
fn separator(text: &str) -> Result<Bytes, &'static str> {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    loop {
        let (byte, length) = match rest {
            [] if bytes.is_empty() => return Err("give at least one character"),
            [] => return Ok(bytes.into()),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b'x', digits @ ..] => {
                let digit = |at: usize| char::from(*digits.get(at)?).to_digit(16);
                let (high, low) = digit(0).zip(digit(1)).ok_or(r"\x needs two hexadecimal digits")?;
                ((16 * high + low) as u8, 4)
            }
            [byte, ..] => (*byte, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
}

/// Prints a message on standard error, unless that is closed.
fn report(message: &str) {
    errln!("tessaridb: {message}");
}
