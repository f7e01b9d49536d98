//! Generates the largest requests of each kind from their layouts. For tests.

use crate::guard;
use crate::schema::{Field, Shape, put_varint};
use crate::table::Api;
use bytes::BufMut;

/// The values with which the fields of a generated request are filled.
#[derive(Clone, Copy)]
pub struct Filling<'t> {
    /// The value of every string field and every bytes field.
    pub text: &'t str,
    /// Overrides `text` for a single string field. The pair is the field's index and its value (`None` for null). The
    /// index counts only string fields outside of lists.
    pub exception: Option<(usize, Option<&'t str>)>,
    /// The value of every boolean field and every one-byte number field.
    pub code: u8,
    /// The value for each integer field of two to eight bytes. Integer fields inside lists get 0 instead.
    pub number: i64,
    /// `largest_frames` fills one list of each request with copies of an entry. This is the maximum number of copies.
    /// The list gets fewer if the request would exceed the decoding limits in `guard.rs`.
    pub repeats: usize,
}

/// Generates frames of one request type, without their length prefixes. In the first frame, all lists are null or
/// empty. Each further frame fills one of the lists with a repeated entry, and gives the other lists one entry.
pub fn largest_frames(api: &'static Api, version: i16, filling: Filling<'_>) -> impl Iterator<Item = Vec<u8>> {
    let body = move |full, repeats| {
        let mut writer = BodyWriter {
            api,
            version,
            filling: Filling { repeats, ..filling },
            full,
            lists: 0,
            texts: 0,
            depth: 0,
            out: Vec::new(),
        };
        writer.structure(api.layout);
        writer
    };
    let largest = move |full| {
        let counts = std::iter::successors(Some(filling.repeats), |repeats| Some(repeats * 3 / 4));
        let mut bodies = counts.map(|repeats| body(full, repeats).out);
        bodies.find(|body| guard::check(api, version, body).is_ok())
    };
    let lists = (0..body(Some(0), 1).lists).map(Some);
    [None].into_iter().chain(lists).filter_map(largest).map(move |body| {
        // The correlation id is 0, the client id is empty, and there are no tagged fields.
        let rest = &[0; 7][..6 + usize::from(api.is_flexible(version))];
        [&(api.key as i16).to_be_bytes(), &version.to_be_bytes(), rest, &body].concat()
    })
}

/// The maximum size in bytes of the list that `largest_frames` fills with copies of one entry.
const MAX_LIST_BYTES: usize = 24 << 20;

struct BodyWriter<'t> {
    api: &'static Api,
    version: i16,
    filling: Filling<'t>,
    /// Which list gets repeated entries, counting the body's lists from 0 in the order in which they begin. The other
    /// lists get one entry each. With `None`, all lists are null, or empty where null is not allowed.
    full: Option<usize>,
    /// The number of lists written so far.
    lists: usize,
    /// How many strings have been written so far, not counting those inside lists.
    texts: usize,
    /// The number of lists around the current field.
    depth: usize,
    out: Vec<u8>,
}

impl BodyWriter<'_> {
    fn structure(&mut self, fields: &[Field]) {
        let version = self.version;
        for field in fields
            .iter()
            .filter(|field| field.tag.is_none() && field.is_in(version))
        {
            match field.shape {
                Shape::Values(_) | Shape::Structs(_) if self.full.is_none() => {
                    self.length((!field.is_nullable_in(version)).then_some(0), 4);
                }
                _ => self.value(&field.shape),
            }
        }
        if self.api.is_flexible(version) {
            self.out.push(0);
        }
    }

    fn value(&mut self, shape: &Shape) {
        match *shape {
            Shape::Fixed(1) => self.out.push(self.filling.code),
            Shape::Fixed(bytes @ ..=8) if self.depth == 0 => self.out.put_int(self.filling.number, bytes),
            Shape::Fixed(bytes) => self.out.put_bytes(0, bytes),
            Shape::Text => {
                let exception = self
                    .filling
                    .exception
                    .filter(|(at, _)| (*at, 0) == (self.texts, self.depth));
                self.texts += usize::from(self.depth == 0);
                self.text(exception.map_or(Some(self.filling.text), |(_, text)| text), 2);
            }
            Shape::Blob => self.text(Some(self.filling.text), 4),
            Shape::Values(entry) => self.list(entry),
            Shape::Structs(fields) => self.list(&Shape::Struct(fields)),
            Shape::Struct(fields) => self.structure(fields),
        }
    }

    fn text(&mut self, text: Option<&str>, width: usize) {
        self.length(text.map(str::len), width);
        self.out.put_slice(text.unwrap_or_default().as_bytes());
    }

    fn list(&mut self, entry: &Shape) {
        let is_full = self.full == Some(self.lists);
        let start = self.out.len();
        self.lists += 1;
        self.depth += 1;
        self.value(entry);
        self.depth -= 1;
        let entry = self.out.split_off(start);
        let count = if is_full {
            self.filling.repeats.min(MAX_LIST_BYTES / entry.len())
        } else {
            1
        };
        self.length(Some(count), 4);
        self.out.put_slice(&entry.repeat(count));
    }

    fn length(&mut self, length: Option<usize>, width: usize) {
        if !self.api.is_flexible(self.version) {
            return self.out.put_int(length.map_or(-1, |length| length as i64), width);
        }
        put_varint(&mut self.out, length.map_or(0, |length| length + 1));
    }
}
