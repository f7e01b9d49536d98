//! Avro support: compiles a schema into a list of nodes, one for each type, and uses them to decode binary data into
//! JSON.
//!
//! This module parses schemas itself instead of using a library. Registries hold schemas that Java's client accepts
//! although they break Avro's rules for names and default values, and decoding needs neither rule. Decoding goes
//! straight from the record's bytes to JSON, so that each length is checked against the remaining bytes before anything
//! is allocated.

mod decode;
mod encode;
mod schema;

pub(crate) use schema::AvroSchema;

/// What is wrong with the data, and in which field.
#[derive(Debug)]
struct Fault {
    path: String,
    what: String,
}

impl From<String> for Fault {
    fn from(what: String) -> Self {
        Self {
            path: String::new(),
            what,
        }
    }
}

impl From<&str> for Fault {
    fn from(what: &str) -> Self {
        what.to_owned().into()
    }
}

impl Fault {
    fn within(mut self, field: &str) -> Self {
        let dot = if self.path.is_empty() { "" } else { "." };
        self.path = format!("{field}{dot}{}", self.path);
        self
    }
}

impl std::fmt::Display for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.path.as_str() {
            "" => f.write_str(&self.what),
            path => write!(f, "field {path}: {}", self.what),
        }
    }
}
