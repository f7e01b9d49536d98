//! Replies and their encoding in each protocol version.

use super::errors::{ErrorWord, RespError};
use bytes::Bytes;
use core::fmt::NumBuffer;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RespVersion {
    /// RESP2, the initial version of every connection.
    #[default]
    Two = 2,
    /// RESP3, which a client selects with `HELLO 3`. Unlike RESP2, it has maps, and one null value for all types.
    Three = 3,
}

#[derive(Debug, derive_more::From)]
pub(crate) enum Reply {
    /// A simple string such as `+OK`.
    Simple(&'static str),
    Int(i64),
    Bulk(Bytes),
    Null,
    NullArray,
    Array(Vec<Reply>),
    /// Names and values in order; a flat array in RESP2.
    Map(Vec<(&'static str, Reply)>),
    /// A reply that is already encoded, and is the same in RESP2 and RESP3.
    Written(Vec<u8>),
    #[from]
    Refused(RespError),
}

impl Reply {
    /// Builds a bulk string from text.
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::Bulk(text.into().into())
    }

    /// If this reply is an error, its first word, such as `ERR`. `None` for any other reply.
    pub(crate) fn refused(&self) -> Option<ErrorWord> {
        match self {
            Self::Refused(refusal) => Some(refusal.word),
            _ => None,
        }
    }

    pub(crate) fn write(&self, protocol: RespVersion, out: &mut Vec<u8>) {
        match (self, protocol) {
            (Self::Simple(text), _) => line(out, b'+', text),
            (Self::Int(number), _) => line(out, b':', number.format_into(&mut NumBuffer::new())),
            (Self::Bulk(bytes), _) => bulk(out, bytes),
            (Self::Null, RespVersion::Two) => out.extend_from_slice(b"$-1\r\n"),
            (Self::NullArray, RespVersion::Two) => out.extend_from_slice(b"*-1\r\n"),
            (Self::Null | Self::NullArray, RespVersion::Three) => out.extend_from_slice(b"_\r\n"),
            (Self::Array(items), _) => {
                array(out, items.len());
                items.iter().for_each(|item| item.write(protocol, out));
            }
            (Self::Map(fields), _) => {
                match protocol {
                    RespVersion::Two => array(out, 2 * fields.len()),
                    RespVersion::Three => line(out, b'%', &fields.len().to_string()),
                }
                for (name, value) in fields {
                    bulk(out, name.as_bytes());
                    value.write(protocol, out);
                }
            }
            (Self::Written(bytes), _) => out.extend_from_slice(bytes),
            // An error can quote a name. Its control characters could end the line early, or control a terminal.
            (Self::Refused(refusal), _) => line(out, b'-', &refusal.to_string().replace(char::is_control, " ")),
        }
    }
}

/// Writes the header of an array with `len` items.
pub(crate) fn array(out: &mut Vec<u8>, len: usize) {
    line(out, b'*', len.format_into(&mut NumBuffer::new()));
}

pub(crate) fn bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    line(out, b'$', bytes.len().format_into(&mut NumBuffer::new()));
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Writes a line that starts with the type byte `kind`. `text` must contain neither CR nor LF.
fn line(out: &mut Vec<u8>, kind: u8, text: &str) {
    out.push(kind);
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: &Reply, protocol: RespVersion) -> String {
        let mut out = Vec::new();
        reply.write(protocol, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn each_version_has_its_way() {
        for (reply, two, three) in [
            (Reply::Simple("OK"), "+OK\r\n", "+OK\r\n"),
            (Reply::Int(-7), ":-7\r\n", ":-7\r\n"),
            (Reply::text("a\r\nb"), "$4\r\na\r\nb\r\n", "$4\r\na\r\nb\r\n"),
            (Reply::Null, "$-1\r\n", "_\r\n"),
            (Reply::NullArray, "*-1\r\n", "_\r\n"),
            (
                Reply::Map(vec![("a", Reply::Array(vec![Reply::Int(1), Reply::Null]))]),
                "*2\r\n$1\r\na\r\n*2\r\n:1\r\n$-1\r\n",
                "%1\r\n$1\r\na\r\n*2\r\n:1\r\n_\r\n",
            ),
            (Reply::Written(b"*0\r\n".to_vec()), "*0\r\n", "*0\r\n"),
        ] {
            assert_eq!(written(&reply, RespVersion::Two), two);
            assert_eq!(written(&reply, RespVersion::Three), three);
        }
    }

    #[test]
    fn an_error_has_no_control_characters_whatever_a_client_put_into_it() {
        let refusal = RespError::invalid("unknown command 'a\r\n+OK\x1b\u{9b}'");
        assert_eq!(
            written(&refusal.into(), RespVersion::Two),
            "-ERR unknown command 'a  +OK  '\r\n"
        );
    }
}
