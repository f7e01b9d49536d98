//! The binary form of a request or response: a text, and the byte strings that it refers to. Unlike hexadecimal
//! literals, these need no conversion.
//!
//! ```text
//!   0xff | length u32, text | length u32, part 0 | length u32, part 1 | ..        (big-endian)
//! ```

use crate::exec::Outcome;
use crate::{Parameters, Value};
use bytes::{Buf, BufMut, Bytes};

/// The media type of this form.
pub const MEDIA_TYPE: &str = "application/vnd.tessaridb.parts";
/// The first byte. No UTF-8 text has it, so a node that does not know this form runs nothing.
pub const MARK: u8 = 0xff;
/// Maximum number of parts in a request.
pub const MAX_PARTS: usize = 4096;

/// Joins a text and its parts, each of which must be smaller than 4 GiB.
pub fn encode(text: &[u8], parts: &[Bytes]) -> Vec<u8> {
    let all = || std::iter::once(text).chain(parts.iter().map(|part| &part[..]));
    let mut body = Vec::with_capacity(1 + all().map(|part| 4 + part.len()).sum::<usize>());
    body.push(MARK);
    for part in all() {
        body.put_u32(part.len() as u32);
        body.extend_from_slice(part);
    }
    body
}

/// Splits a body into its text and its parts. `None` if it is malformed, or has more than [`MAX_PARTS`].
pub fn decode(mut body: Bytes) -> Option<(Bytes, Vec<Bytes>)> {
    fn next(body: &mut Bytes) -> Option<Bytes> {
        let length = body.try_get_u32().ok()? as usize;
        (length <= body.len()).then(|| body.split_to(length))
    }
    body.try_get_u8().ok().filter(|first| *first == MARK)?;
    let text = next(&mut body)?;
    let mut parts = Vec::new();
    while !body.is_empty() && parts.len() < MAX_PARTS {
        parts.push(next(&mut body)?);
    }
    body.is_empty().then_some((text, parts))
}

/// The parts of a request as the parameters `$part0`, `$part1` and so on.
pub fn parameters(parts: Vec<Bytes>) -> Parameters {
    let named = |(number, part)| (format!("part{number}"), Value::Bytes(part));
    parts.into_iter().enumerate().map(named).collect()
}

/// Takes the byte strings out of the results of the kind `value`, and leaves the number of each part in its place.
pub fn extract(outcomes: &mut [Outcome]) -> Vec<Bytes> {
    fn visit(value: &mut Value, parts: &mut Vec<Bytes>) {
        match value {
            Value::Bytes(bytes) => {
                parts.push(std::mem::take(bytes));
                *value = Value::Int(parts.len() as i64 - 1);
            }
            Value::Array(items) => items.iter_mut().for_each(|item| visit(item, parts)),
            Value::Object(fields) => fields.values_mut().for_each(|field| visit(field, parts)),
            _ => {}
        }
    }
    let mut parts = Vec::new();
    for outcome in outcomes {
        if let Outcome::Value(value) = outcome {
            visit(value, &mut parts);
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_bodies_with_few_parts_are_decoded() {
        let parts = vec![Bytes::new(), Bytes::from("abc")];
        let body = Bytes::from(encode(b"text", &parts));
        assert_eq!(decode(body.clone()), Some((Bytes::from("text"), parts)));
        assert_eq!(decode(body.slice(..body.len() - 1)), None);
        assert_eq!(decode(body.slice(..3)), None);
        assert_eq!(decode(encode(b"", &vec![Bytes::new(); MAX_PARTS + 1]).into()), None);
    }
}
