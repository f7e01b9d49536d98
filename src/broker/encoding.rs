//! Binary encoding of commands, answers and stored state: fields one after the other, big-endian numbers, and a `u32`
//! count before lists and text. No input can panic the reader, or make it allocate much more than the input's own size.

use super::Position;
use bytes::{Buf, BufMut};
use cluster::ids::{NamespaceId, PartitionId, TopicId};
use smallvec::SmallVec;
use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

/// The bytes can't be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed: {0}")]
pub(super) struct Malformed(pub(super) &'static str);

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self("truncated")
    }
}

impl From<Malformed> for std::io::Error {
    fn from(malformed: Malformed) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, malformed)
    }
}

/// A value that can be written and read back.
pub(super) trait BinaryValue: Sized {
    /// Bytes of the shortest value. Bounds the count of a list.
    const MIN_LEN: usize;

    fn put(&self, out: &mut Vec<u8>);

    fn get(input: &mut &[u8]) -> Result<Self, Malformed>;
}

macro_rules! numbers {
    ($($number:ty)*) => {$(
        impl BinaryValue for $number {
            const MIN_LEN: usize = size_of::<Self>();

            fn put(&self, out: &mut Vec<u8>) {
                out.put_slice(&self.to_be_bytes());
            }

            fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
                let (bytes, rest) = input.split_first_chunk().ok_or(Malformed("truncated"))?;
                *input = rest;
                Ok(Self::from_be_bytes(*bytes))
            }
        }
    )*};
}
numbers!(u8 i16 i32 u32 i64 u64);

/// Implements [`BinaryValue`] for structs: the named fields, in this order.
macro_rules! structs {
    ($($name:ty { $($field:tt: $kind:ty),* })*) => {$(
        impl $crate::encoding::BinaryValue for $name {
            const MIN_LEN: usize = 0 $(+ <$kind as $crate::encoding::BinaryValue>::MIN_LEN)*;

            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn get(input: &mut &[u8]) -> Result<Self, $crate::encoding::Malformed> {
                Ok(Self { $($field: $crate::encoding::BinaryValue::get(input)?),* })
            }
        }
    )*};
}
pub(super) use structs;

structs! {
    NamespaceId { 0: u32 }
    TopicId { 0: u64 }
    PartitionId { topic: TopicId, index: u32 }
    Position { offset: i64, leader_epoch: i32, commit_ms: i64, metadata: String, has_short_name: Option<bool> }
}

macro_rules! lists {
    ($($list:ty)*) => {$(
        impl<T: BinaryValue> BinaryValue for $list {
            const MIN_LEN: usize = 4;

            fn put(&self, out: &mut Vec<u8>) {
                put_count(out, self.len());
                self.iter().for_each(|item| item.put(out));
            }

            fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
                get_list(input)
            }
        }
    )*};
}
lists!(Vec<T> SmallVec<[T; 1]>);

macro_rules! maps {
    ($($map:ty)*) => {$(
        impl<K: BinaryValue + Ord + Hash, V: BinaryValue> BinaryValue for $map {
            const MIN_LEN: usize = 4;

            fn put(&self, out: &mut Vec<u8>) {
                put_count(out, self.len());
                for (key, value) in self {
                    key.put(out);
                    value.put(out);
                }
            }

            fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
                get_list(input)
            }
        }
    )*};
}
maps!(BTreeMap<K, V> HashMap<K, V>);

impl<A: BinaryValue, B: BinaryValue> BinaryValue for (A, B) {
    const MIN_LEN: usize = A::MIN_LEN + B::MIN_LEN;

    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok((A::get(input)?, B::get(input)?))
    }
}

impl BinaryValue for bool {
    const MIN_LEN: usize = 1;

    fn put(&self, out: &mut Vec<u8>) {
        out.put_u8((*self).into());
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        match u8::get(input)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed("a flag that is neither 0 nor 1")),
        }
    }
}

/// `None` is 2.
impl BinaryValue for Option<bool> {
    const MIN_LEN: usize = 1;

    fn put(&self, out: &mut Vec<u8>) {
        out.put_u8(self.map_or(2, u8::from));
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        match input.strip_prefix(&[2]) {
            Some(rest) => {
                *input = rest;
                Ok(None)
            }
            None => bool::get(input).map(Some),
        }
    }
}

/// An optional offset. `None` is -1.
impl BinaryValue for Option<i64> {
    const MIN_LEN: usize = 8;

    fn put(&self, out: &mut Vec<u8>) {
        out.put_i64(self.unwrap_or(-1));
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Some(i64::get(input)?).filter(|offset| *offset >= 0))
    }
}

impl BinaryValue for String {
    const MIN_LEN: usize = 4;

    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        let text = get_bytes(input)?.to_vec();
        Self::from_utf8(text).map_err(|_| Malformed("not UTF-8"))
    }
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.put_slice(bytes);
}

pub(super) fn get_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let len = get_count(input, 1)?;
    input.split_off(..len).ok_or(Malformed("truncated"))
}

/// `items` fits in a u32: the items are in memory and take more than one byte each.
pub(super) fn put_count(out: &mut Vec<u8>, items: usize) {
    out.put_u32(items as u32);
}

/// A count of items of at least `each` bytes. Refused if the input is too short for them.
pub(super) fn get_count(input: &mut &[u8], each: usize) -> Result<usize, Malformed> {
    let count = input.try_get_u32()? as usize;
    if count > input.len() / each.max(1) {
        return Err(Malformed("a count that exceeds the input"));
    }
    Ok(count)
}

/// A count and the items.
pub(super) fn get_list<T: BinaryValue, C: FromIterator<T>>(input: &mut &[u8]) -> Result<C, Malformed> {
    (0..get_count(input, T::MIN_LEN)?).map(|_| T::get(input)).collect()
}

/// The items up to the end of the input.
pub(super) fn get_rest<T: BinaryValue>(input: &mut &[u8]) -> Result<Vec<T>, Malformed> {
    let mut items = Vec::new();
    while !input.is_empty() {
        items.push(T::get(input)?);
    }
    Ok(items)
}

/// Checks that the input was read to its end.
pub(super) fn finish(input: &[u8]) -> Result<(), Malformed> {
    match input.is_empty() {
        true => Ok(()),
        false => Err(Malformed("trailing bytes")),
    }
}

/// Decodes a value that takes the whole input.
pub(super) fn decode<T: BinaryValue>(mut input: &[u8]) -> Result<T, Malformed> {
    let value = T::get(&mut input)?;
    finish(input)?;
    Ok(value)
}
