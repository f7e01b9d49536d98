//! Limits the memory of a parsed script, as a few bytes of source can take many bytes of memory.

use super::super::error::{Error, ErrorKind, Span};
use super::super::json::escape_bytes;
use super::super::value::Value;
use super::{MAX_SCRIPT, MAX_VALUES, Parser};

/// A script may contain at most `MAX_VALUES` values, to limit its memory. A non-empty object counts as this many
/// values: even with one field, its `BTreeMap` allocates space for eleven entries, about 700 bytes.
pub(super) const VALUES_PER_OBJECT: usize = 16;

/// The parser reserves the memory of a script's values whenever this many bytes of them are not reserved yet.
pub(crate) const MAX_UNRESERVED_MEMORY: usize = 4 << 20;

/// The size of a script or of one value in it, measured in the ways that the parser limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ScriptSize {
    pub(super) values: usize,
    /// The bytes of strings, byte strings and field names that the parser copies, for example at each use of a
    /// parameter.
    pub(super) copied: usize,
    /// The bytes by which strings and field names grow when they are stored or returned as JSON.
    pub(super) escapes: usize,
}

impl ScriptSize {
    /// The size of one value that has no strings, bytes or field names to copy.
    pub(super) const ONE: Self = Self::values(1);

    /// The size of this many values without text.
    pub(super) const fn values(values: usize) -> Self {
        Self {
            values,
            copied: 0,
            escapes: 0,
        }
    }

    /// The size of a string or field name that stands in the script, and therefore is not copied.
    pub(super) fn written(text: &str) -> Self {
        let escapes = escape_bytes(text);
        Self {
            escapes,
            ..Self::default()
        }
    }

    /// The size of one copy of a string or field name.
    pub(super) fn copy(text: &str) -> Self {
        let copied = text.len();
        Self {
            copied,
            ..Self::written(text)
        }
    }

    /// How much one copy of `value` adds to a script's size: its number of values, and the bytes of its strings and
    /// field names.
    pub(super) fn of(value: &Value) -> Self {
        let mut script_size = Self::ONE;
        match value {
            Value::String(text) => script_size.add(Self::copy(text)),
            Value::Bytes(bytes) => script_size.copied += bytes.len(),
            Value::Array(items) => items.iter().for_each(|item| script_size.add(Self::of(item))),
            Value::Object(fields) => {
                if !fields.is_empty() {
                    script_size.values = VALUES_PER_OBJECT;
                }
                for (name, value) in fields {
                    script_size.add(Self::copy(name));
                    script_size.add(Self::of(value));
                }
            }
            _ => {}
        }
        script_size
    }

    /// The approximate memory in bytes of the script's values, including the text that they are printed as.
    pub(super) fn memory(self) -> usize {
        2 * size_of::<Value>() * self.values + 2 * (self.copied + self.escapes)
    }

    pub(super) fn add(&mut self, more: Self) {
        self.values = self.values.saturating_add(more.values);
        self.copied = self.copied.saturating_add(more.copied);
        self.escapes = self.escapes.saturating_add(more.escapes);
    }
}

impl Parser<'_> {
    /// Adds `more`, the size of the source at `span`, to the script's size. Call it before a parameter is copied. Fails
    /// if a limit is exceeded, or if the memory is not free.
    pub(super) fn grow(&mut self, more: ScriptSize, span: Span) -> Result<(), Error> {
        if self.is_response {
            return Ok(());
        }
        let size = &mut self.script_size;
        size.add(more);
        if size.values > MAX_VALUES {
            return Err(ErrorKind::TooManyValues(MAX_VALUES).at(span));
        }
        if size.copied > MAX_SCRIPT {
            return Err(ErrorKind::TooMuchCopied(MAX_SCRIPT).at(span));
        }
        if size.escapes > MAX_SCRIPT {
            return Err(ErrorKind::TooManyEscapes(MAX_SCRIPT).at(span));
        }
        let unreserved = size.memory() - self.reserved;
        if let Some(reservation) = self.reservation
            && unreserved > MAX_UNRESERVED_MEMORY
        {
            reservation.try_reserve(unreserved).map_err(ErrorKind::from)?;
            self.reserved += unreserved;
        }
        Ok(())
    }
}
