//! Limits the memory of a parsed script, as a few bytes of source can take many bytes of memory.

use super::super::error::{Error, ErrorKind, Span};
use super::super::value::Value;
use super::{MAX_SCRIPT, MAX_VALUES};

/// A script may contain at most `MAX_VALUES` values, to limit its memory. A non-empty object counts as this many
/// values: even with one field, its `BTreeMap` allocates space for eleven entries, about 700 bytes.
pub(super) const VALUES_PER_OBJECT: usize = 16;

/// The size of a script or of one value in it, measured in the two ways that the parser limits: the number of values,
/// and the bytes copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ScriptSize {
    pub(super) values: usize,
    /// The bytes of strings, byte strings and field names that the parser copies, for example at each use of a
    /// parameter.
    pub(super) copied: usize,
}

impl ScriptSize {
    /// The size of one value that has no strings, bytes or field names to copy.
    pub(super) const ONE: Self = Self { values: 1, copied: 0 };

    /// How much one copy of `value` adds to a script's size: its number of values, and the bytes of its strings and
    /// field names.
    pub(super) fn of(value: &Value) -> Self {
        let mut script_size = Self::ONE;
        match value {
            Value::String(text) => script_size.copied += text.len(),
            Value::Bytes(bytes) => script_size.copied += bytes.len(),
            Value::Array(items) => items.iter().for_each(|item| script_size.add(Self::of(item))),
            Value::Object(fields) => {
                if !fields.is_empty() {
                    script_size.values = VALUES_PER_OBJECT;
                }
                for (name, value) in fields {
                    script_size.copied += name.len();
                    script_size.add(Self::of(value));
                }
            }
            _ => {}
        }
        script_size
    }

    /// The approximate memory in bytes of the script's values, including the text that they are printed as.
    pub(super) fn memory(self) -> usize {
        2 * size_of::<Value>() * self.values + 2 * self.copied
    }

    fn add(&mut self, more: Self) {
        self.values = self.values.saturating_add(more.values);
        self.copied = self.copied.saturating_add(more.copied);
    }

    /// Adds `more`, the size of the source at `span`. Fails with an error at `span` if a limit is exceeded.
    pub(super) fn take(&mut self, more: Self, span: Span) -> Result<(), Error> {
        self.add(more);
        if self.values > MAX_VALUES {
            return Err(ErrorKind::TooManyValues(MAX_VALUES).at(span));
        }
        if self.copied > MAX_SCRIPT {
            return Err(ErrorKind::TooMuchCopied(MAX_SCRIPT).at(span));
        }
        Ok(())
    }
}
