//! `tessaridb produce` and `tessaridb consume`: records as the lines of a pipe.
//!
//! ```text
//!   standard input -> input -> PRODUCE .. BATCHES          READ BATCHES -> output -> COMMIT GROUP
//! ```

mod client;
mod consume;
mod consumer;
mod input;
mod json;
mod output;
mod produce;

pub use consume::ConsumeArgs;
pub use produce::ProduceArgs;

use terminal::errln;

/// How a line represents a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum LineFormat {
    /// Only the record's value, unchanged.
    Raw,
    /// A JSON object with the key, value, headers, timestamp and partition.
    Json,
}

/// Prints a message on standard error, unless that is closed.
fn report(message: &str) {
    errln!("tessaridb: {message}");
}
