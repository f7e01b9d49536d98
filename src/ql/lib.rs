//! TessariQL: parser, execution and output. A script with a syntax error has no effect. Printed values can be parsed
//! again.
//!
//! ```text
//!   source -> lexer -> parser -> ast -> (execution) -> outcomes -> print | json
//! ```

pub mod ast;
mod error;
pub mod exec;
mod exports;
pub mod json;
mod lexer;
mod nearest;
mod parser;
pub mod parts;
mod position;
mod print;
mod print_statement;
mod scan;
mod size;
mod topic_clauses;
pub mod value;

pub use error::{Code, Error, ErrorDetails, ErrorKind, Reason, ScriptError, Span};
pub use exports::{Exports, ReadScope};
pub use nearest::nearest;
pub use parser::{
    MAX_DEPTH, MAX_SCRIPT, MAX_STATEMENTS, MAX_VALUES, Parameters, is_complete, parse, parse_bytes, parse_literal,
    parse_parameters, parse_printed,
};
pub use scan::{SourceWord, SourceWordKind, source_words};
pub use size::parse_size;
pub use value::{Object, Value};

#[cfg(test)]
mod tests;

pub use position::MessagePosition;
