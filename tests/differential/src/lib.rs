//! Sends the same raw requests to Apache Kafka and to tessaridb, and compares the responses field by field.
//!
//! ```text
//! scenarios/*  ->  session (connections, steps)  -> response (tree) ->  normal (ids, times, addresses out)
//!                                                                          |
//!                recording (Kafka's, on disk)  ->  compare (differences)  ->  allowed (rows with reasons)
//! ```
//!
//! A scenario is a named function that runs steps in order. Later requests may use ids from earlier responses. The same
//! code runs against both servers.

pub mod allowed;
pub mod batch;
pub mod compare;
pub mod kafka;
pub mod normal;
pub mod recording;
mod records;
pub mod response;
pub mod run;
pub mod scenarios;
pub mod session;

/// The directory of this package. The unit tests are compiled as a part of `tests/it`, so the path must be correct from
/// both packages.
fn directory() -> std::path::PathBuf {
    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("differential")
}
