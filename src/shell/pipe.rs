//! `tessaridb produce` and `tessaridb consume`: records as the lines of a pipe.
//!
//! ```text
//!   standard input -> input -> producer -> PRODUCE .. BATCHES          READ BATCHES -> output -> COMMIT GROUP
//! ```

mod client;
mod consume;
mod consumer;
mod input;
mod json;
mod line;
mod output;
mod produce;
mod producer;
mod start;

pub use consume::ConsumeArgs;
pub use produce::ProduceArgs;

use terminal::errln;

/// How a line represents a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum LineFormat {
    /// The record's value, unchanged. Flags can add its key.
    Raw,
    /// A JSON object with the key, value, headers, timestamp and partition.
    Json,
}

/// Parses a separator. A tab is hard to type, so `\t` means one, as in kcat.
fn separator(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        return Err("give at least one character");
    }
    Ok(text.replace("\\t", "\t"))
}

/// Prints a message on standard error, unless that is closed.
fn report(message: &str) {
    errln!("tessaridb: {message}");
}
