//! Checks every count and length of a request against the bytes received, before the codec decodes it.
//!
//! The codec allocates memory for as many elements as a frame announces, so one forged count could exhaust the memory
//! and abort the process. A checked frame contains all it announces and decodes to at most [`Checked::memory`] bytes.
//! As in Kafka, bytes after the body are ignored.

use super::schema::{Field, Shape};
use super::table::Api;

/// Maximum memory in bytes for a decoded request and for the fields that its response copies from it. Records do not
/// count, because they are not copied out of the received bytes. The limit is enough for about 200,000 partitions.
const MAX_DECODED: usize = 128 << 20;
/// The maximum length of a string in bytes. Kafka applies this limit to compact strings too, although their encoding
/// allows more.
const MAX_TEXT: usize = i16::MAX as usize;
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidFrame {
    #[error("a length or count exceeds the frame")]
    Beyond,
    /// A length below -1, or an integer with too many bytes.
    #[error("an invalid length")]
    Malformed,
    #[error("a string has more than {MAX_TEXT} bytes")]
    LongText,
    #[error("it would take more than {MAX_DECODED} bytes of memory")]
    TooLarge,
    /// A tagged field has the wrong size.
    #[error("an invalid tagged field")]
    Tag,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checked {
    /// Upper bound, in bytes, on the memory for the decoded request and for the fields that its response copies from
    /// it. The frame itself does not count.
    pub memory: usize,
    /// The length of the request's body. The frame may have further bytes after the body.
    pub len: usize,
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
) -> Result<(Option<std::ops::Range<usize>>, usize), InvalidFrame> {
    let flexible = false;
    let mut walk = FrameWalker::new(frame, version, flexible);
    walk.skip(8)?;
    let len = i16::from_be_bytes(walk.take()?);
    // As in Kafka, any negative length means null.
    let client = usize::try_from(len).ok().map(|len| walk.at..walk.at + len);
    walk.skip(client.as_ref().map_or(0, |client| client.len()))?;
    if api.is_flexible(version) {
        walk.tagged(&[])?;
    }
    Ok((client, walk.at))
}

pub(crate) fn check(api: &Api, version: i16, body: &[u8]) -> Result<Checked, InvalidFrame> {
    let mut walk = FrameWalker::new(body, version, api.is_flexible(version));
    walk.entry_bytes = api.entry_bytes;
    walk.structure(api.layout)?;
    Ok(Checked {
        memory: walk.memory,
        len: walk.at,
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
        }
    }

    fn left(&self) -> usize {
        self.bytes.len() - self.at
    }

    fn skip(&mut self, n: usize) -> Result<(), InvalidFrame> {
        if n > self.left() {
            return Err(InvalidFrame::Beyond);
        }
        self.at += n;
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], InvalidFrame> {
        let found = self.bytes[self.at..].first_chunk::<N>().ok_or(InvalidFrame::Beyond)?;
        self.at += N;
        Ok(*found)
    }

    fn varint(&mut self) -> Result<u32, InvalidFrame> {
        let mut value = 0u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.take::<1>()?;
            if shift == 28 && byte > 0x0f {
                return Err(InvalidFrame::Malformed);
            }
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(InvalidFrame::Malformed)
    }

    fn charge(&mut self, bytes: usize) -> Result<(), InvalidFrame> {
        self.memory = self.memory.saturating_add(bytes);
        if self.memory > MAX_DECODED {
            return Err(InvalidFrame::TooLarge);
        }
        Ok(())
    }

    /// Reads a length, and returns 0 for null. In flexible versions, the length is a varint. In other versions, it has
    /// 32 bits if `wide` is set, and 16 bits if not.
    fn length(&mut self, wide: bool) -> Result<usize, InvalidFrame> {
        if self.flexible {
            return Ok(self.varint()?.saturating_sub(1) as usize);
        }
        let len = if wide {
            i32::from_be_bytes(self.take()?)
        } else {
            i16::from_be_bytes(self.take()?).into()
        };
        match len {
            -1 => Ok(0),
            0.. => Ok(len as usize),
            _ => Err(InvalidFrame::Malformed),
        }
    }

    fn structure(&mut self, fields: &[Field]) -> Result<(), InvalidFrame> {
        for field in fields {
            if field.tag.is_none() && field.is_in(self.version) {
                self.value(&field.shape)?;
            }
        }
        if self.flexible {
            self.tagged(fields)?;
        }
        Ok(())
    }

    fn value(&mut self, shape: &Shape) -> Result<(), InvalidFrame> {
        match shape {
            Shape::Fixed(n) => self.skip(*n)?,
            Shape::Text | Shape::Blob => {
                let n = self.length(matches!(shape, Shape::Blob))?;
                self.skip(n)?;
                if let Shape::Text = shape {
                    self.text(n)?;
                }
            }
            Shape::Values(of) => {
                for _ in 0..self.count(decoded_size(of))? {
                    self.value(of)?;
                }
            }
            Shape::Structs(fields) => {
                for _ in 0..self.count(decoded_size(&Shape::Struct(fields)))? {
                    self.structure(fields)?;
                }
            }
            Shape::Struct(fields) => self.structure(fields)?,
        }
        Ok(())
    }

    fn text(&mut self, length: usize) -> Result<(), InvalidFrame> {
        if length > MAX_TEXT {
            return Err(InvalidFrame::LongText);
        }
        self.charge(TEXT_COPIES * length)
    }

    /// Reads the number of elements of an array, and adds `size` bytes for each decoded element to the memory estimate.
    /// Fails if the number exceeds the bytes left in the frame, because each element needs at least one byte.
    fn count(&mut self, size: usize) -> Result<usize, InvalidFrame> {
        let wide = true;
        let count = self.length(wide)?;
        if count > self.left() {
            return Err(InvalidFrame::Beyond);
        }
        self.charge(count.saturating_mul(size + self.entry_bytes))?;
        Ok(count)
    }

    fn tagged(&mut self, fields: &[Field]) -> Result<(), InvalidFrame> {
        let count = self.varint()? as usize;
        if count > self.left() {
            return Err(InvalidFrame::Beyond);
        }
        if count > 0 {
            self.charge(TAG_NODE + count * TAG_ENTRY)?;
        }
        for _ in 0..count {
            let tag = self.varint()?;
            // Refuse a tag number that does not fit into an `i32`, because the Kafka codec can't represent it.
            if tag > i32::MAX as u32 {
                return Err(InvalidFrame::Tag);
            }
            let size = self.varint()? as usize;
            let end = self.at + size;
            match fields.iter().find(|f| f.tag == Some(tag) && f.is_in(self.version)) {
                Some(known) => self.value(&known.shape)?,
                None => self.skip(size)?,
            }
            // The codec ignores the declared size of a tagged field that it knows, so check the size here.
            if self.at != end {
                return Err(InvalidFrame::Tag);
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
