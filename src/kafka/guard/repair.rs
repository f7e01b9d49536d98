//! Rewrites the values that Kafka's decoder accepts and the codec refuses.
//!
//! | the client sends | the codec gets, as Kafka reads it |
//! |---|---|
//! | a string that is not UTF-8 | the string with U+FFFD for each invalid sequence |
//! | a length below -1 | null |
//! | a negative tag | an unknown tag |
//!
//! The guard walks such a body twice. The first walk only measures the repairs, so that the memory for the copy can be
//! reserved. The second walk makes the copy.

use super::MAX_TEXT;
use crate::schema::put_varint;
use bytes::{BufMut, Bytes};
use std::ops::Range;

/// The repairs of one body. They must be made in the order of their positions.
pub(super) struct Repairs<'a> {
    body: &'a [u8],
    flexible: bool,
    /// The total length of the replacements.
    added_bytes: usize,
    /// The repaired form of `body[..copied]`. `None` in the first walk.
    copy: Option<Vec<u8>>,
    copied: usize,
}

impl<'a> Repairs<'a> {
    pub fn new(body: &'a [u8], flexible: bool) -> Self {
        Self {
            body,
            flexible,
            added_bytes: 0,
            copy: None,
            copied: 0,
        }
    }

    /// Upper bound on the number of bytes by which the body grows. `None` if it needs no repair.
    pub fn added_bytes(&self) -> Option<usize> {
        (self.added_bytes > 0).then_some(self.added_bytes)
    }

    pub fn begin_copy(&mut self, capacity: usize) {
        self.copy = Some(Vec::with_capacity(capacity));
    }

    pub fn finish_copy(self) -> Bytes {
        let mut copy = self.copy.unwrap_or_default();
        copy.put_slice(&self.body[self.copied..]);
        copy.into()
    }

    /// Replaces the negative length in `at` by the length that stands for null.
    pub fn replace_null(&mut self, at: Range<usize>) {
        let null: &[u8] = if self.flexible { &[0] } else { &[0xff; 4][..at.len()] };
        self.replace(at, null);
    }

    pub fn replace_varint(&mut self, at: Range<usize>, value: u32) {
        let mut varint = Vec::new();
        put_varint(&mut varint, value as usize);
        self.replace(at, &varint);
    }

    /// Replaces the string field in `at`, whose content is `text`, by valid UTF-8. Returns the new content's length.
    pub fn replace_text(&mut self, at: Range<usize>, text: &[u8]) -> usize {
        const REPLACEMENT: char = char::REPLACEMENT_CHARACTER;
        let mut text = String::from_utf8_lossy(text).into_owned();
        // An invalid byte becomes three bytes, so the result may not fit into a string field. Its end is then replaced
        // too, so that every repaired string has a U+FFFD.
        if text.len() > MAX_TEXT {
            text.truncate(text.floor_char_boundary(MAX_TEXT - REPLACEMENT.len_utf8()));
            text.push(REPLACEMENT);
        }
        let end = at.end;
        if self.flexible {
            self.replace_varint(at, text.len() as u32 + 1);
        } else {
            self.replace(at, &(text.len() as i16).to_be_bytes());
        }
        self.replace(end..end, text.as_bytes());
        text.len()
    }

    fn replace(&mut self, at: Range<usize>, replacement: &[u8]) {
        self.added_bytes += replacement.len();
        if let Some(copy) = &mut self.copy {
            copy.put_slice(&self.body[self.copied..at.start]);
            copy.put_slice(replacement);
            self.copied = at.end;
        }
    }
}
