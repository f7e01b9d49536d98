//! Frames: how the bytes or headers of a record name the schema that they were written with.
//!
//! ```text
//!   0x00  schema id, 4 bytes, big-endian     Confluent's serializers by default; Karapace, Redpanda and Apicurio alike
//!   0x01  schema GUID, 16 bytes              an identifier that is equal in all registries
//! ```
//!
//! The identifier either precedes the payload, or is the value of the header `__key_schema_id` or `__value_schema_id`.
//! For Protobuf, [`message_indexes`] follow the identifier. Source: Confluent's "Wire format" and its Python and
//! JavaScript clients.

use uuid::Uuid;

/// Whether bytes are a record's key or its value. Key and value have separate schemas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Part {
    Key,
    Value,
}

impl Part {
    /// Whether a record header of this name says how this part is encoded, as Confluent's or Apicurio's serializers
    /// write it.
    pub fn is_described_by(self, header: &str) -> bool {
        match self {
            Self::Key => header == "__key_schema_id" || header.starts_with("apicurio.key."),
            Self::Value => header == "__value_schema_id" || header.starts_with("apicurio.value."),
        }
    }

    /// The subject for the keys or values of a topic, as Confluent's serializers name it by default.
    pub(crate) fn subject(self, topic: &str) -> String {
        format!("{topic}-{self}")
    }
}

/// Identifies a schema in a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, derive_more::Display)]
pub enum SchemaId {
    /// An id that the registry has assigned: 1 to 2,147,483,647.
    Number(u32),
    /// A fingerprint of the schema and its references.
    Guid(Uuid),
}

impl SchemaId {
    /// The bytes that precede a payload written with this schema.
    pub(crate) fn prefix(self) -> Vec<u8> {
        match self {
            Self::Number(id) => [&[0x00], &id.to_be_bytes()[..]].concat(),
            Self::Guid(guid) => [&[0x01], &guid.as_bytes()[..]].concat(),
        }
    }
}

/// A record's key or value, split into the id of its schema and the encoded payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The schema that the key or value was written with.
    pub schema: SchemaId,
    /// If the schema id came from a record header: the rest of that header's value. For Protobuf, it holds the message
    /// indexes, which select the message type. If this is `None`, the indexes are at the start of `payload`.
    pub header_rest: Option<&'a [u8]>,
    /// The record's key or value, without the schema id.
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Reads the schema's identifier from the record's headers, or else from the start of `bytes`.
    ///
    /// # Errors
    /// A sentence that says what is wrong with the record.
    pub fn parse(part: Part, bytes: &'a [u8], headers: &'a [(String, Option<Vec<u8>>)]) -> Result<Self, String> {
        let name = match part {
            Part::Key => "__key_schema_id",
            Part::Value => "__value_schema_id",
        };
        // If several headers have this name, use the last. A program that republishes a record may keep the old headers
        // and append its own.
        let header = headers.iter().rev().find(|(key, _)| key == name);
        if let Some(value) = header.and_then(|(_, value)| value.as_deref()) {
            let (schema, rest) = identifier(value).map_err(|e| format!("header {name}: {e}"))?;
            return Ok(Self {
                schema,
                header_rest: Some(rest),
                payload: bytes,
            });
        }
        let (schema, payload) = identifier(bytes)?;
        Ok(Self {
            schema,
            header_rest: None,
            payload,
        })
    }
}

fn identifier(bytes: &[u8]) -> Result<(SchemaId, &[u8]), String> {
    let short = || format!("{} bytes are too short for a schema id", bytes.len());
    match bytes.split_first() {
        Some((0x00, rest)) => {
            let (id, rest) = rest.split_first_chunk().ok_or_else(short)?;
            match u32::from_be_bytes(*id) {
                0 => Err(
                    "schema id 0 does not exist: identifiers of 8 bytes (Apicurio's older format) are not supported"
                        .into(),
                ),
                id if i32::try_from(id).is_err() => Err(format!(
                    "schema id {id} is out of range: the bytes were probably not written by a registry's serializer"
                )),
                id => Ok((SchemaId::Number(id), rest)),
            }
        }
        Some((0x01, rest)) => {
            let (guid, rest) = rest.split_first_chunk().ok_or_else(short)?;
            Ok((SchemaId::Guid(Uuid::from_bytes(*guid)), rest))
        }
        Some((0x03, _)) => Err("first byte 0x03: looks like AWS Glue Schema Registry, which is not supported".into()),
        Some((other, _)) => Err(format!(
            "first byte {other:#04x} instead of 0x00 or 0x01 and a schema id: not written by a registry's serializer"
        )),
        None => Err("empty, without a schema id".into()),
    }
}

/// Reads Confluent's message indexes, which say which message type of a `.proto` file a record uses. Returns the
/// indexes and the remaining bytes.
///
/// The encoding is a count, and then one index for each level of nested types, all as zigzag varints. Count 0 stands
/// for the file's first message type.
pub(crate) fn message_indexes(bytes: &[u8]) -> Result<(Vec<usize>, &[u8]), String> {
    let malformed = || "the Protobuf message indexes after the schema id are cut off or malformed".to_owned();
    let (count, mut rest) = varint(bytes).ok_or_else(malformed)?;
    if count == 0 {
        return Ok((vec![0], rest));
    }
    // Each index takes at least one byte, so a count above the remaining length is malformed.
    let count = usize::try_from(count)
        .ok()
        .filter(|c| *c <= rest.len())
        .ok_or_else(malformed)?;
    let mut path = Vec::with_capacity(count.min(16));
    for _ in 0..count {
        let (index, behind) = varint(rest).ok_or_else(malformed)?;
        path.push(usize::try_from(index).map_err(|_| malformed())?);
        rest = behind;
    }
    Ok((path, rest))
}

/// Reads what Apicurio's serializer writes instead of the message indexes: a length-delimited Protobuf message, whose
/// only field is the name of the message type. Returns that name and the remaining bytes.
pub(crate) fn type_name(mut bytes: &[u8]) -> Option<(&str, &[u8])> {
    let length = prost::decode_length_delimiter(&mut bytes).ok()?;
    let (message, rest) = bytes.split_at_checked(length)?;
    let mut name = message.strip_prefix(&[0x0a])?;
    (prost::decode_length_delimiter(&mut name).ok()? == name.len()).then_some((str::from_utf8(name).ok()?, rest))
}

/// Reads a zigzag varint of up to 64 bits, as Avro and Confluent's frames use them. Returns the number and the
/// remaining bytes.
pub(crate) fn varint(mut bytes: &[u8]) -> Option<(i64, &[u8])> {
    let value = prost::encoding::decode_varint(&mut bytes).ok()?;
    Some(((value >> 1) as i64 ^ -((value & 1) as i64), bytes))
}

/// Appends a zigzag varint.
pub(crate) fn put_varint(number: i64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8]) -> Result<Frame<'_>, String> {
        Frame::parse(Part::Value, bytes, &[])
    }

    #[test]
    fn ids_and_guids_stand_before_the_payload() {
        let frame = parse(&[0, 0, 0, 1, 2, 9, 8]).unwrap();
        assert_eq!((frame.schema, frame.payload), (SchemaId::Number(258), &[9, 8][..]));
        let mut bytes = vec![1];
        bytes.extend(1..=16);
        bytes.push(7);
        let frame = parse(&bytes).unwrap();
        assert_eq!(frame.schema.to_string(), "01020304-0506-0708-090a-0b0c0d0e0f10");
        assert_eq!(frame.payload, [7]);
    }

    #[test]
    fn a_header_wins_over_the_payload_and_the_last_header_over_the_first() {
        let header = |id| ("__value_schema_id".to_owned(), Some(vec![0, 0, 0, 0, id, 2, 4]));
        let headers = [header(1), header(2), ("__key_schema_id".into(), Some(vec![9]))];
        let frame = Frame::parse(Part::Value, &[0, 0, 0, 0, 3, 4], &headers).unwrap();
        assert_eq!(frame.schema, SchemaId::Number(2));
        assert_eq!(frame.header_rest, Some(&[2, 4][..]));
        assert_eq!(frame.payload, [0, 0, 0, 0, 3, 4]);
        let error = Frame::parse(Part::Key, &[0, 0, 0, 0, 3, 4], &headers).unwrap_err();
        assert!(error.starts_with("header __key_schema_id: first byte 0x09"), "{error}");
    }

    #[test]
    fn errors_name_what_the_bytes_look_like() {
        for (bytes, part) in [
            (&b""[..], "empty"),
            (&[0, 0, 0, 1], "4 bytes are too short"),
            (&[1, 0, 0, 1], "4 bytes are too short"),
            (&[3, 0, 1, 2, 3, 4, 5, 6], "AWS Glue"),
            (&[0, 0, 0, 0, 0, 0, 0, 0, 7], "Apicurio"),
            (&[0, 0xff, 0, 0, 0, 1], "out of range"),
            (b"{\"a\":1}", "first byte 0x7b"),
        ] {
            let error = parse(bytes).unwrap_err();
            assert!(error.contains(part), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn message_indexes_follow_confluents_rules() {
        assert_eq!(message_indexes(&[0, 9]).unwrap(), (vec![0], &[9][..]));
        assert_eq!(message_indexes(&[2, 0, 9]).unwrap(), (vec![0], &[9][..]));
        assert_eq!(message_indexes(&[4, 2, 0x80, 1, 9]).unwrap(), (vec![1, 64], &[9][..]));
        for bytes in [
            &[][..],
            &[1],
            &[2],
            &[4, 2],
            &[2, 1],
            &[0xff; 12],
            &[0xfe, 0xff, 0xff, 0xff, 0x0f, 0],
        ] {
            assert!(message_indexes(bytes).is_err(), "{bytes:?}");
        }
    }
}
