//! Types that describe the layouts of requests. `guard.rs` checks a request against its layout before the request is
//! decoded.
//!
//! The decoder allocates each array at the length that the frame announces, so these lengths must be checked first.
//! Nothing in the bytes distinguishes such a length from another number, so the check needs the layout to find the
//! arrays.

/// The wire format of a field, described only as far as is needed to find the field's length.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// A fixed-size value of this many bytes.
    Fixed(usize),
    /// A string: 16-bit or compact length, nullable. The codec refuses null where it is not allowed.
    Text,
    /// Bytes or records: 32-bit or compact length, nullable.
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
pub(super) struct Field {
    pub shape: Shape,
    pub from: i16,
    pub to: i16,
    /// The field's tag, if it is a tagged field (KIP-482) that the codec knows.
    pub tag: Option<u32>,
}

impl Field {
    const fn new(shape: Shape) -> Self {
        Self {
            shape,
            from: 0,
            to: i16::MAX,
            tag: None,
        }
    }

    /// Present from version `from` on.
    pub const fn since(self, from: i16) -> Self {
        Self { from, ..self }
    }

    /// Present up to version `to`, which is included.
    pub const fn until(self, to: i16) -> Self {
        Self { to, ..self }
    }

    pub const fn tagged(self, tag: u32) -> Self {
        Self { tag: Some(tag), ..self }
    }

    pub fn is_in(&self, version: i16) -> bool {
        (self.from..=self.to).contains(&version)
    }
}

/// A field of one byte: an integer or a boolean.
pub(super) const I8: Field = Field::new(Shape::Fixed(1));
pub(super) const I16: Field = Field::new(Shape::Fixed(2));
pub(super) const I32: Field = Field::new(Shape::Fixed(4));
/// A field of eight bytes: an integer or a float.
pub(super) const I64: Field = Field::new(Shape::Fixed(8));
pub(super) const UUID: Field = Field::new(Shape::Fixed(16));
pub(super) const TEXT: Field = Field::new(Shape::Text);
pub(super) const BLOB: Field = Field::new(Shape::Blob);
pub(super) const I8S: Field = Field::new(Shape::Values(&Shape::Fixed(1)));
pub(super) const I32S: Field = Field::new(Shape::Values(&Shape::Fixed(4)));
pub(super) const TEXTS: Field = Field::new(Shape::Values(&Shape::Text));

/// An array of structs with these fields.
pub(super) const fn array(fields: &'static [Field]) -> Field {
    Field::new(Shape::Structs(fields))
}

pub(super) const fn structure(fields: &'static [Field]) -> Field {
    Field::new(Shape::Struct(fields))
}
