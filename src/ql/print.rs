//! Prints values as source that parses to the same value.

use super::value::{Object, Value, duration_text, rfc3339};
use cluster::catalog::identifier::{Quoted, is_word};
use data_encoding::HEXLOWER;
use std::fmt::{self, Display, Formatter, Write};

impl Display for Value {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("NONE"),
            Self::Null => f.write_str("NULL"),
            Self::Bool(truth) => write!(f, "{truth}"),
            Self::Int(number) => write!(f, "{number}"),
            // `Debug` keeps the dot or the exponent, so the text parses as a float again.
            Self::Float(number) => write!(f, "{number:?}"),
            Self::Decimal(number) => write!(f, "dec {number}"),
            Self::String(text) => write!(f, "{}", Quoted(text)),
            Self::Bytes(bytes) => write!(f, "0x{}", HEXLOWER.encode_display(bytes)),
            Self::Duration(duration) => f.write_str(&duration_text(*duration)),
            Self::Datetime(instant) => write!(f, "datetime '{}'", rfc3339(*instant)),
            Self::Uuid(id) => write!(f, "uuid '{id}'"),
            Self::Array(items) => {
                f.write_char('[')?;
                list(f, items)?;
                f.write_char(']')
            }
            Self::Object(fields) => object(f, fields),
        }
    }
}

/// Prints the fields of an object, in braces.
pub(super) fn object(f: &mut Formatter<'_>, fields: &Object) -> fmt::Result {
    if fields.is_empty() {
        return f.write_str("{}");
    }
    f.write_str("{ ")?;
    for (at, (name, value)) in fields.iter().enumerate() {
        write!(f, "{}{}: {value}", if at > 0 { ", " } else { "" }, FieldName(name))?;
    }
    f.write_str(" }")
}

/// Prints items separated by commas.
pub(super) fn list(f: &mut Formatter<'_>, items: impl IntoIterator<Item = impl Display>) -> fmt::Result {
    for (at, item) in items.into_iter().enumerate() {
        write!(f, "{}{item}", if at > 0 { ", " } else { "" })?;
    }
    Ok(())
}

/// Prints a field name: without quotes if it is a word, otherwise as a string literal.
pub(super) struct FieldName<'a>(pub &'a str);

impl Display for FieldName<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if is_word(self.0) {
            f.write_str(self.0)
        } else {
            write!(f, "{}", Quoted(self.0))
        }
    }
}
