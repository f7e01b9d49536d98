//! Derives odd values from the layout of a request.

use bytes::BufMut;
use kafka::{Api, Field, Shape, put_varint};

/// The greatest length of a string.
const MAX_TEXT: usize = i16::MAX as usize;
/// "é" in Latin-1.
const NOT_UTF8: u8 = 0xe9;

/// An encoded value of which one field is odd.
pub struct Odd {
    /// The field's path. `tags` stands for the tagged fields of a struct, and `[]` for the first element of an array of
    /// plain values.
    pub field: String,
    /// The name of the odd value.
    pub value: String,
    pub bytes: Vec<u8>,
}

fn odd(value: impl ToString, bytes: Vec<u8>) -> Odd {
    Odd {
        field: String::new(),
        value: value.to_string(),
        bytes,
    }
}

impl Odd {
    /// Makes this the field `name` of a larger value, with the bytes `before` and `after` it.
    fn within(self, name: &str, before: &[u8], after: &[u8]) -> Self {
        let path = [name, &self.field].into_iter().filter(|part| !part.is_empty());
        Self {
            field: Vec::from_iter(path).join("."),
            bytes: [before, &self.bytes, after].concat(),
            ..self
        }
    }
}

/// All variations of a valid body. Their number and order depend only on which of its strings and arrays are empty.
/// The body must have no tagged fields. `blank` is the string of white space to use.
pub fn odd_bodies(api: &Api, version: i16, valid: &[u8], blank: &str) -> Vec<Odd> {
    let is_flexible = api.is_flexible(version);
    Encoding {
        version,
        is_flexible,
        blank,
    }
    .odd_values(&Shape::Struct(api.layout), valid)
}

#[derive(Clone, Copy)]
struct Encoding<'a> {
    blank: &'a str,
    version: i16,
    is_flexible: bool,
}

impl Encoding<'_> {
    /// The variations of the value whose encoding is `valid`.
    fn odd_values(self, shape: &Shape, valid: &[u8]) -> Vec<Odd> {
        match *shape {
            Shape::Fixed(16) => vec![odd("zero", vec![0; 16]), odd("unknown", vec![0x77; 16])],
            Shape::Fixed(size) => odd_integers(size),
            Shape::Text | Shape::Blob => self.odd_strings(shape, valid),
            Shape::Values(element) => self.odd_arrays(shape, element, "[]", valid),
            Shape::Structs(fields) => self.odd_arrays(shape, &Shape::Struct(fields), "", valid),
            Shape::Struct(fields) => self.odd_structs(fields, valid),
        }
    }

    fn odd_lengths(self, shape: &Shape) -> Vec<Odd> {
        let lengths = [("null", -1), ("length -2", -2), ("empty", 0)];
        Vec::from(lengths.map(|(name, length)| odd(name, self.length(shape, length))))
    }

    fn odd_strings(self, shape: &Shape, valid: &[u8]) -> Vec<Odd> {
        let (_, text) = self.split_length(shape, valid);
        let filled = |byte| [text, &vec![byte; MAX_TEXT - text.len()]].concat();
        let mut texts = vec![
            ("other", [text, b"x"].concat()),
            ("NUL", [text, &[0]].concat()),
            ("not UTF-8", [text, &[NOT_UTF8]].concat()),
            ("longest", filled(b'x')),
        ];
        if matches!(shape, Shape::Text) {
            texts.push(("blank", self.blank.into()));
        }
        let encoded = texts
            .into_iter()
            .map(|(name, text)| odd(name, [self.length(shape, text.len() as i32), text].concat()));
        self.odd_lengths(shape).into_iter().chain(encoded).collect()
    }

    /// Varies the array, and its first element. An empty array gets an element of zeros and empty strings.
    fn odd_arrays(self, shape: &Shape, element: &Shape, element_name: &str, valid: &[u8]) -> Vec<Odd> {
        let (count, elements) = self.split_length(shape, valid);
        let zeros = self.zeros(element);
        let (first, rest) = match count {
            0 => (&zeros[..], elements),
            _ => elements.split_at(self.size(element, elements)),
        };
        let count = count.max(1) as i32;
        let mut values = self.odd_lengths(shape);
        let repeated = [&self.length(shape, count + 1), first, first, rest].concat();
        values.push(odd("repeated", repeated));
        let length = self.length(shape, count);
        let inner = self.odd_values(element, first).into_iter();
        values.extend(inner.map(|value| value.within(element_name, &length, rest)));
        values
    }

    fn odd_structs(self, fields: &[Field], valid: &[u8]) -> Vec<Odd> {
        let mut values = Vec::new();
        let mut start = 0;
        for field in self.untagged(fields) {
            let end = start + self.size(&field.shape, &valid[start..]);
            let inner = self.odd_values(&field.shape, &valid[start..end]).into_iter();
            values.extend(inner.map(|value| value.within(field.name, &valid[..start], &valid[end..])));
            start = end;
        }
        if self.is_flexible {
            let tags = self.odd_tags(fields).into_iter();
            values.extend(tags.map(|value| value.within("tags", &valid[..start], &[])));
        }
        values
    }

    /// Variations of the tagged fields at the end of a struct: their number, and the tag, size and value of each.
    fn odd_tags(self, fields: &[Field]) -> Vec<Odd> {
        let mut values = vec![
            odd("unknown", vec![1, 99, 2, b'a', b'b']),
            odd("repeated and unordered", vec![3, 99, 0, 99, 0, 98, 0]),
            odd("negative tag", [vec![1], varint(-1), vec![0]].concat()),
        ];
        for field in fields {
            let Some(tag) = field.tag else { continue };
            let head = |size: usize| [vec![1], varint(tag as i32), varint(size as i32)].concat();
            let zeros = self.zeros(&field.shape);
            values.push(odd("size 0", zeros.clone()).within(field.name, &head(0), &[]));
            if field.is_in(self.version) {
                for value in self.odd_values(&field.shape, &zeros) {
                    let head = head(value.bytes.len());
                    values.push(value.within(field.name, &head, &[]));
                }
            }
        }
        values
    }

    fn untagged(self, fields: &[Field]) -> impl Iterator<Item = &Field> {
        fields
            .iter()
            .filter(move |field| field.tag.is_none() && field.is_in(self.version))
    }

    /// Encodes the value that consists of zeros, empty strings and empty arrays.
    fn zeros(self, shape: &Shape) -> Vec<u8> {
        match *shape {
            Shape::Fixed(size) => vec![0; size],
            Shape::Struct(fields) => {
                let values = self.untagged(fields).flat_map(|field| self.zeros(&field.shape));
                values.chain(self.is_flexible.then_some(0)).collect()
            }
            _ => self.length(shape, 0),
        }
    }

    /// The size of the value at the start of `bytes`.
    fn size(self, shape: &Shape, bytes: &[u8]) -> usize {
        let element = match *shape {
            Shape::Fixed(size) => return size,
            Shape::Struct(fields) => {
                let end = |at, field: &Field| at + self.size(&field.shape, &bytes[at..]);
                return self.untagged(fields).fold(0, end) + usize::from(self.is_flexible);
            }
            Shape::Text | Shape::Blob => Shape::Fixed(1),
            Shape::Values(element) => *element,
            Shape::Structs(fields) => Shape::Struct(fields),
        };
        let (count, rest) = self.split_length(shape, bytes);
        (0..count).fold(bytes.len() - rest.len(), |at, _| at + self.size(&element, &bytes[at..]))
    }

    fn length(self, shape: &Shape, length: i32) -> Vec<u8> {
        match shape {
            _ if self.is_flexible => varint(length + 1),
            Shape::Text => (length as i16).to_be_bytes().into(),
            _ => length.to_be_bytes().into(),
        }
    }

    /// The length at the start of `bytes`, which is 0 for null, and the bytes after it.
    fn split_length<'b>(self, shape: &Shape, bytes: &'b [u8]) -> (usize, &'b [u8]) {
        let (length, size) = match *shape {
            _ if self.is_flexible => {
                let size = 1 + bytes.iter().take_while(|byte| **byte >= 0x80).count();
                let digits = bytes[..size].iter().rev();
                (digits.fold(0, |sum, byte| sum << 7 | i32::from(byte & 0x7f)) - 1, size)
            }
            Shape::Text => (i16::from_be_bytes([bytes[0], bytes[1]]).into(), 2),
            _ => (i32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]), 4),
        };
        (length.max(0) as usize, &bytes[size..])
    }
}

fn odd_integers(size: usize) -> Vec<Odd> {
    let max = i64::MAX >> (64 - 8 * size);
    let mut values = vec![("0", 0), ("1", 1), ("-1", -1), ("max", max)];
    match size {
        // A boolean or an enumeration.
        1 => values.extend([("2", 2), ("4", 4)]),
        _ => values.extend([("-2", -2), ("min", -max - 1)]),
    }
    let encoded = values.into_iter().map(|(name, value)| {
        let mut bytes = Vec::new();
        bytes.put_int(value, size);
        odd(name, bytes)
    });
    encoded.collect()
}

fn varint(value: i32) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_varint(&mut bytes, value as u32 as usize);
    bytes
}
