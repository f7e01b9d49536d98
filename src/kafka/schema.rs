//! Types that describe the layouts of requests. `guard.rs` checks a request against its layout before the request is
//! decoded.
//!
//! The decoder allocates each array at the length that the frame announces, so these lengths must be checked first.
//! Nothing in the bytes distinguishes such a length from another number, so the check needs the layout to find the
//! arrays.

use bytes::BufMut;

/// The wire format of a field, described only as far as is needed to find the field's length.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// A fixed-size value of this many bytes.
    Fixed(usize),
    /// A string: 16-bit or compact length.
    Text,
    /// Bytes or records: 32-bit or compact length.
    Blob,
    /// An array whose elements are plain values, which have no tagged fields.
    Values(&'static Shape),
    /// An array of structs, each with its own tagged fields.
    Structs(&'static [Field]),
    /// A single struct with its own tagged fields.
    Struct(&'static [Field]),
}

/// A field and the versions that contain it.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    /// The name in Kafka's message definition, in snake case.
    pub name: &'static str,
    pub shape: Shape,
    from: i16,
    to: i16,
    nullable_from: i16,
    /// The field's tag, if it is a tagged field (KIP-482) that the codec knows.
    pub tag: Option<u32>,
}

impl Field {
    const fn new(name: &'static str, shape: Shape) -> Self {
        Self {
            name,
            shape,
            from: 0,
            to: i16::MAX,
            nullable_from: i16::MAX,
            tag: None,
        }
    }

    /// Present from version `from` on.
    pub(super) const fn since(self, from: i16) -> Self {
        Self { from, ..self }
    }

    /// Present up to version `to`, which is included.
    pub(super) const fn until(self, to: i16) -> Self {
        Self { to, ..self }
    }

    /// May be null in all versions.
    pub(super) const fn nullable(self) -> Self {
        self.nullable_since(0)
    }

    /// May be null from version `nullable_from` on.
    pub(super) const fn nullable_since(self, nullable_from: i16) -> Self {
        Self { nullable_from, ..self }
    }

    pub(super) const fn tagged(self, tag: u32) -> Self {
        Self { tag: Some(tag), ..self }
    }

    /// Whether requests of this version have the field.
    pub fn is_in(&self, version: i16) -> bool {
        (self.from..=self.to).contains(&version)
    }

    pub(super) fn is_nullable_in(&self, version: i16) -> bool {
        version >= self.nullable_from
    }
}

/// A field of one byte: an integer or a boolean.
pub(super) const fn int8(name: &'static str) -> Field {
    Field::new(name, Shape::Fixed(1))
}

pub(super) const fn int16(name: &'static str) -> Field {
    Field::new(name, Shape::Fixed(2))
}

pub(super) const fn int32(name: &'static str) -> Field {
    Field::new(name, Shape::Fixed(4))
}

/// A field of eight bytes: an integer or a float.
pub(super) const fn int64(name: &'static str) -> Field {
    Field::new(name, Shape::Fixed(8))
}

pub(super) const fn uuid(name: &'static str) -> Field {
    Field::new(name, Shape::Fixed(16))
}

pub(super) const fn string(name: &'static str) -> Field {
    Field::new(name, Shape::Text)
}

pub(super) const fn bytes(name: &'static str) -> Field {
    Field::new(name, Shape::Blob)
}

pub(super) const fn int8s(name: &'static str) -> Field {
    Field::new(name, Shape::Values(&Shape::Fixed(1)))
}

pub(super) const fn int32s(name: &'static str) -> Field {
    Field::new(name, Shape::Values(&Shape::Fixed(4)))
}

pub(super) const fn strings(name: &'static str) -> Field {
    Field::new(name, Shape::Values(&Shape::Text))
}

/// An array of structs with these fields.
pub(super) const fn array(name: &'static str, fields: &'static [Field]) -> Field {
    Field::new(name, Shape::Structs(fields))
}

pub(super) const fn structure(name: &'static str, fields: &'static [Field]) -> Field {
    Field::new(name, Shape::Struct(fields))
}

/// Writes an unsigned varint, the form of lengths and tags in flexible versions (KIP-482).
pub fn put_varint(out: &mut impl BufMut, mut n: usize) {
    while n >= 0x80 {
        out.put_u8(n as u8 | 0x80);
        n >>= 7;
    }
    out.put_u8(n as u8);
}

/// Removes spaces and ASCII control characters from both ends, as Java's `String.trim` does for Kafka.
pub(super) fn trim(text: &str) -> &str {
    text.trim_matches(|character| character <= ' ')
}
