//! Checks every count and length of a request against the bytes received, before the codec decodes it.
//!
//! The codec allocates memory for as many elements as a frame announces, so one forged count could exhaust the memory
//! and abort the process. A checked frame contains all it announces and decodes to at most [`Checked::memory`] bytes.
//!
//! The guard refuses a body only if Kafka's decoder does, or if it needs too much memory. Kafka accepts more than the
//! codec, so the guard repairs the difference (`guard/repair.rs`).
//! As in Kafka, bytes after the body are ignored.

mod repair;

use super::schema::{Field, Shape};
use super::table::Api;
use bytes::Bytes;
use repair::Repairs;
use std::ops::Range;

/// Maximum memory in bytes for a decoded request and for the fields that its response copies from it. Records do not
/// count, because they are not copied out of the received bytes. The limit is enough for about 200,000 partitions.
const MAX_DECODED: usize = 128 << 20;
/// The maximum length of a string in bytes. Kafka applies this limit to compact strings too, although their encoding
/// allows more.
pub(crate) const MAX_TEXT: usize = i16::MAX as usize;
/// The memory estimate of a request counts each string this many times. A handler may copy a string, and the response
/// may repeat it in a field and in an error message.
const TEXT_COPIES: usize = 4;
/// The estimated memory in bytes of a decoded string, array or byte field, without the content that it points to.
const REFERENCE_BYTES: usize = 32;
/// The estimated memory in bytes of a `BTreeMap` with one entry. The Kafka codec allocates such a map for each struct
/// that has unknown tagged fields.
const TAG_NODE: usize = 512;
/// The estimated memory in bytes of one entry in the map of a struct's unknown tagged fields.
const TAG_ENTRY: usize = 64;

/// Why a frame is not decoded. The connection is closed, as the client would not understand a response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {fault}", if field.is_empty() { "the request" } else { field })]
pub(crate) struct InvalidFrame {
    /// The path of the field, such as `topics.name`. Empty if the fault is in no single field.
    field: String,
    fault: Fault,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Fault {
    #[error("reaches beyond the end of the frame")]
    Beyond,
    #[error("has a varint of more than five bytes")]
    LongVarint,
    #[error("is null, which this version does not allow")]
    Null,
    #[error("has more than {MAX_TEXT} bytes")]
    LongText,
    #[error("would take more than {MAX_DECODED} bytes of memory")]
    TooLarge,
    #[error("is a tagged field of another version")]
    Tag,
}

impl From<Fault> for InvalidFrame {
    fn from(fault: Fault) -> Self {
        let field = String::new();
        Self { field, fault }
    }
}

impl InvalidFrame {
    /// Puts `name` in front of the field's path.
    fn within(self, name: &str) -> Self {
        let dot = if self.field.is_empty() { "" } else { "." };
        let field = format!("{name}{dot}{}", self.field);
        Self { field, ..self }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checked {
    /// Upper bound, in bytes, on the memory for the repaired body, for the decoded request, and for the fields that its
    /// response copies from it. The frame itself does not count.
    pub memory: usize,
    /// The length of the request's body. The frame may have further bytes after the body.
    len: usize,
    /// Upper bound on the length of the repaired body. `None` if the body needs no repair.
    repaired_len: Option<usize>,
}

impl Checked {
    /// Whether the decoded request may have other strings than the client sent.
    pub(crate) fn needs_repair(&self) -> bool {
        self.repaired_len.is_some()
    }

    /// Turns the checked bytes into the body that the codec can decode. Copies them only if they need a repair.
    pub(crate) fn body(&self, api: &Api, version: i16, mut checked: Bytes) -> Bytes {
        checked.truncate(self.len);
        let Some(capacity) = self.repaired_len else {
            return checked;
        };
        let mut walk = FrameWalker::new(&checked, version, api.is_flexible(version));
        walk.repairs.begin_copy(capacity);
        let walked = walk.structure(api.layout);
        debug_assert_eq!(walked, Ok(()), "these bytes have passed the same walk");
        walk.repairs.finish_copy()
    }
}

/// The fixed part of a request header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub key: i16,
    pub version: i16,
    pub correlation: i32,
}

impl Head {
    /// Decodes the fixed part of the request header at the start of `frame`. `None` if the frame is too short.
    pub(crate) fn read(frame: &[u8]) -> Option<Self> {
        let [k0, k1, v0, v1, c0, c1, c2, c3] = *frame.first_chunk::<8>()?;
        Some(Self {
            key: i16::from_be_bytes([k0, k1]),
            version: i16::from_be_bytes([v0, v1]),
            correlation: i32::from_be_bytes([c0, c1, c2, c3]),
        })
    }
}

/// Decodes the request header after its fixed part. Returns the byte range of the client id in `frame`, and the byte
/// position of the body. The client id has a 16-bit length even in flexible versions.
pub(crate) fn header_rest(
    api: &Api,
    version: i16,
    frame: &[u8],
) -> Result<(Option<Range<usize>>, usize), InvalidFrame> {
    let flexible = false;
    let mut walk = FrameWalker::new(frame, version, flexible);
    let mut read = || {
        walk.skip(8)?;
        let len = i16::from_be_bytes(walk.take()?);
        // As in Kafka, any negative length means null.
        let client = usize::try_from(len).ok().map(|len| walk.at..walk.at + len);
        walk.skip(client.as_ref().map_or(0, |client| client.len()))?;
        if api.is_flexible(version) {
            walk.tagged(&[])?;
        }
        Ok((client, walk.at))
    };
    read().map_err(|invalid: InvalidFrame| invalid.within("the header"))
}

/// Checks the bytes that follow the request header.
pub(crate) fn check(api: &Api, version: i16, body: &[u8]) -> Result<Checked, InvalidFrame> {
    let mut walk = FrameWalker::new(body, version, api.is_flexible(version));
    walk.entry_bytes = api.entry_bytes;
    walk.structure(api.layout)?;
    let repaired_len = walk.repairs.added_bytes().map(|added| walk.at + added);
    Ok(Checked {
        memory: walk.memory + repaired_len.unwrap_or(0),
        len: walk.at,
        repaired_len,
    })
}

struct FrameWalker<'a> {
    bytes: &'a [u8],
    at: usize,
    version: i16,
    flexible: bool,
    memory: usize,
    /// The memory in bytes that the handler and the response need for each list entry in the request
    /// ([`Api::entry_bytes`]).
    entry_bytes: usize,
    repairs: Repairs<'a>,
}

impl<'a> FrameWalker<'a> {
    fn new(bytes: &'a [u8], version: i16, flexible: bool) -> Self {
        Self {
            bytes,
            at: 0,
            version,
            flexible,
            memory: 0,
            entry_bytes: 0,
            repairs: Repairs::new(bytes, flexible),
        }
    }

    /// Fails unless the frame has at least `n` more bytes.
    fn expect(&self, n: usize) -> Result<(), Fault> {
        if n > self.bytes.len() - self.at {
            return Err(Fault::Beyond);
        }
        Ok(())
    }

    fn skip(&mut self, n: usize) -> Result<(), Fault> {
        self.expect(n)?;
        self.at += n;
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let found = self.bytes[self.at..].first_chunk::<N>().ok_or(Fault::Beyond)?;
        self.at += N;
        Ok(*found)
    }

    /// Reads an unsigned varint as Kafka does: into a signed integer, without the bits that do not fit.
    fn varint(&mut self) -> Result<i32, Fault> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.take::<1>()?;
            value |= i32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Fault::LongVarint)
    }

    /// Reads a tag. The codec can't encode a negative one again, so it becomes the highest tag, which is unknown too.
    fn tag(&mut self) -> Result<u32, Fault> {
        let start = self.at;
        Ok(u32::try_from(self.varint()?).unwrap_or_else(|_| {
            self.repairs.replace_varint(start..self.at, i32::MAX as u32);
            i32::MAX as u32
        }))
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Fault> {
        self.memory = self.memory.saturating_add(bytes);
        if self.memory > MAX_DECODED {
            return Err(Fault::TooLarge);
        }
        Ok(())
    }

    /// Reads the length of a string, of bytes or of an array, and returns 0 for null. Each byte or element needs at
    /// least one byte of the frame.
    fn length(&mut self, shape: &Shape, is_nullable: bool) -> Result<usize, Fault> {
        let start = self.at;
        let length = match shape {
            _ if self.flexible => self.varint()?.wrapping_sub(1),
            Shape::Text => i16::from_be_bytes(self.take()?).into(),
            _ => i32::from_be_bytes(self.take()?),
        };
        match length {
            0.. => self.expect(length as usize)?,
            _ if !is_nullable => return Err(Fault::Null),
            -1 => {}
            _ => self.repairs.replace_null(start..self.at),
        }
        Ok(length.max(0) as usize)
    }

    fn structure(&mut self, fields: &[Field]) -> Result<(), InvalidFrame> {
        for field in fields {
            if field.tag.is_none() && field.is_in(self.version) {
                self.field(field)?;
            }
        }
        if self.flexible {
            self.tagged(fields)?;
        }
        Ok(())
    }

    fn field(&mut self, field: &Field) -> Result<(), InvalidFrame> {
        self.value(&field.shape, field.is_nullable_in(self.version))
            .map_err(|invalid| invalid.within(field.name))
    }

    fn value(&mut self, shape: &Shape, is_nullable: bool) -> Result<(), InvalidFrame> {
        let start = self.at;
        match *shape {
            Shape::Fixed(n) => self.skip(n)?,
            Shape::Struct(fields) => self.structure(fields)?,
            Shape::Blob => {
                let length = self.length(shape, is_nullable)?;
                self.skip(length)?;
            }
            Shape::Text => {
                let length = self.length(shape, is_nullable)?;
                self.text(start, length)?;
            }
            Shape::Values(element) => {
                let count = self.length(shape, is_nullable)?;
                self.elements(element, count)?;
            }
            Shape::Structs(fields) => {
                let count = self.length(shape, is_nullable)?;
                self.elements(&Shape::Struct(fields), count)?;
            }
        }
        Ok(())
    }

    /// Reads the `length` bytes of a string whose length field begins at `start`.
    fn text(&mut self, start: usize, length: usize) -> Result<(), Fault> {
        if length > MAX_TEXT {
            return Err(Fault::LongText);
        }
        let text = &self.bytes[self.at..self.at + length];
        self.at += length;
        let decoded_length = match str::from_utf8(text) {
            Ok(_) => length,
            Err(_) => self.repairs.replace_text(start..self.at, text),
        };
        self.charge(TEXT_COPIES * decoded_length)
    }

    fn elements(&mut self, element: &Shape, count: usize) -> Result<(), InvalidFrame> {
        self.charge(count.saturating_mul(decoded_size(element) + self.entry_bytes))?;
        let is_nullable = false;
        (0..count).try_for_each(|_| self.value(element, is_nullable))
    }

    fn tagged(&mut self, fields: &[Field]) -> Result<(), InvalidFrame> {
        let count = self.varint()? as u32 as usize;
        self.expect(count)?;
        if count > 0 {
            self.charge(TAG_NODE + count * TAG_ENTRY)?;
        }
        for _ in 0..count {
            let tag = self.tag()?;
            let size = self.varint()? as u32;
            match fields.iter().find(|field| field.tag == Some(tag)) {
                // Both Kafka and the codec ignore the declared size of a field that they know.
                Some(known) if known.is_in(self.version) => self.field(known)?,
                Some(known) => return Err(InvalidFrame::from(Fault::Tag).within(known.name)),
                None => self.skip(size as usize)?,
            }
        }
        Ok(())
    }
}

/// The maximum size in bytes of a decoded value, without the contents of the strings and lists that it points to.
fn decoded_size(shape: &Shape) -> usize {
    match shape {
        Shape::Fixed(n) => n.next_multiple_of(if *n < 8 { 4 } else { 8 }),
        Shape::Struct(fields) => fields.iter().map(|f| decoded_size(&f.shape)).sum::<usize>() + REFERENCE_BYTES,
        _ => REFERENCE_BYTES,
    }
}

#[cfg(test)]
mod tests;
