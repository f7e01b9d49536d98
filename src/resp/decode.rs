//! The command parser: arrays of bulk strings, or lines of words ("inline commands").
//!
//! ```text
//!   *2 CRLF $4 CRLF ECHO CRLF $2 CRLF hi CRLF          ECHO "hi" LF
//! ```
//!
//! The parser allocates no memory for an announced length: the caller grows the buffer as bytes arrive. If a command is
//! incomplete, the parser later continues where it stopped.

use super::number::integer;
use bytes::{Bytes, BytesMut};

/// Longest line with a count or a length: a sign, 19 digits, CRLF.
const MAX_NUMBER_LINE_BYTES: usize = 22;
/// Longest inline command, as in Redis.
const MAX_INLINE_BYTES: usize = 64 << 10;

/// Size limits of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandLimits {
    /// Total size in bytes, as sent.
    pub bytes: usize,
    /// Number of arguments, including the name.
    pub arguments: usize,
}

/// Why the input is not a command. The connection ends, because the start of the next command is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// Invalid argument count.
    #[error("invalid multibulk length")]
    Count,
    /// Invalid argument length.
    #[error("invalid bulk length")]
    Length,
    /// An argument starts with this byte instead of `$`.
    #[error("expected '$', got '{}'", char::from(*.0).escape_default())]
    NoArgument(u8),
    /// An argument does not end where its length says.
    #[error("an argument does not end with CRLF")]
    NoEnd,
    /// An inline command exceeds the size limit before its line ends.
    #[error("too big inline request")]
    Line,
    #[error("unbalanced quotes in request")]
    Quotes,
    /// The command has more arguments than this limit.
    #[error("too many arguments: a command may have {0}")]
    Arguments(usize),
    /// The command has more bytes than this limit.
    #[error("the command is too large: it may have {0} bytes")]
    Size(usize),
    /// The input starts like a TLS handshake.
    #[error("a TLS client on a port without TLS")]
    Tls,
    /// The input is an HTTP request. Its lines are not run as commands, because a malicious website could have made a
    /// browser send the request.
    #[error("an HTTP client on the RESP port")]
    Http,
}

/// A command with its arguments. Arguments may be secrets, so `Debug` shows only their number.
#[derive(derive_more::Debug)]
#[debug("Command {{ arguments: {}, .. }}", arguments.len())]
pub struct Command {
    bytes: Bytes,
    /// Start and end of each argument in `bytes`.
    arguments: Vec<(u32, u32)>,
}

impl Command {
    /// Number of arguments, including the name; at least one.
    #[allow(clippy::len_without_is_empty)] // there is always a name
    pub fn len(&self) -> usize {
        self.arguments.len()
    }

    /// The argument at this index.
    pub fn get(&self, at: usize) -> Option<&[u8]> {
        let (from, to) = *self.arguments.get(at)?;
        self.bytes.get(from as usize..to as usize)
    }

    /// Like [`Self::get`], but returns an empty slice if there is no such argument.
    pub(crate) fn argument(&self, at: usize) -> &[u8] {
        self.get(at).unwrap_or_default()
    }

    /// The command's name as sent.
    pub fn name(&self) -> &[u8] {
        self.argument(0)
    }

    /// The arguments from this index on.
    pub fn from(&self, at: usize) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        let arguments = self.arguments.get(at..).unwrap_or_default();
        let part = |(from, to): &(u32, u32)| self.bytes.get(*from as usize..*to as usize).unwrap_or_default();
        arguments.iter().map(part)
    }

    /// The bytes of the command as it was received.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Memory used, in bytes.
    pub fn weight(&self) -> usize {
        self.bytes.len() + self.arguments.len() * size_of::<(u32, u32)>()
    }
}

/// Parses the commands of one connection.
#[derive(Default)]
pub struct CommandDecoder {
    stage: Stage,
}

#[derive(Default)]
enum Stage {
    #[default]
    Start,
    /// An inline command is being read. The value is the number of bytes that were already searched for a line end.
    Words(usize),
    Array(Array),
}

struct Array {
    /// How many bytes of the command, at the start of the buffer, are already parsed.
    parsed: usize,
    /// Number of arguments that are not parsed yet.
    left: usize,
    /// The length of the next argument in bytes, once its `$<length>` line is parsed.
    coming: Option<usize>,
    arguments: Vec<(u32, u32)>,
}

impl CommandDecoder {
    /// Takes the next command off the front of `buffer`; `None` if it is incomplete. After an error the decoder is
    /// unusable.
    ///
    /// # Errors
    /// The input is not a command, or exceeds the limits.
    pub fn next(&mut self, buffer: &mut BytesMut, limits: CommandLimits) -> Result<Option<Command>, ProtocolError> {
        loop {
            match &mut self.stage {
                Stage::Start => {
                    match buffer[..] {
                        [TLS_HANDSHAKE, TLS_VERSION, ..] => return Err(ProtocolError::Tls),
                        // Wait for more input. If there is only the byte `TLS_HANDSHAKE`, the second byte is needed to
                        // tell whether the client speaks TLS.
                        [] | [TLS_HANDSHAKE] => return Ok(None),
                        [b'*', ..] => {}
                        _ => {
                            self.stage = Stage::Words(0);
                            continue;
                        }
                    }
                    let Some((count, parsed)) = number(buffer, 1).ok_or(ProtocolError::Count)? else {
                        return Ok(None);
                    };
                    if count <= 0 {
                        // Empty commands are skipped without a reply.
                        let _ = buffer.split_to(parsed);
                        continue;
                    }
                    let left = usize::try_from(count).map_err(|_| ProtocolError::Count)?;
                    if left > limits.arguments {
                        return Err(ProtocolError::Arguments(limits.arguments));
                    }
                    self.stage = Stage::Array(Array {
                        parsed,
                        left,
                        coming: None,
                        arguments: Vec::new(),
                    });
                }
                Stage::Words(seen) => {
                    *seen += buffer[*seen..].iter().take_while(|byte| **byte != b'\n').count();
                    if *seen > MAX_INLINE_BYTES.min(limits.bytes) {
                        return Err(ProtocolError::Line);
                    }
                    if *seen == buffer.len() {
                        return Ok(None);
                    }
                    let line = buffer.split_to(*seen + 1);
                    self.stage = Stage::Start;
                    if let Some(command) = words(line.trim_ascii(), limits)? {
                        return Ok(Some(command));
                    }
                }
                Stage::Array(array) => {
                    if !array.advance(buffer, limits)? {
                        return Ok(None);
                    }
                    let bytes = buffer.split_to(array.parsed).freeze();
                    let arguments = std::mem::take(&mut array.arguments);
                    self.stage = Stage::Start;
                    return Ok(Some(Command { bytes, arguments }));
                }
            }
        }
    }
}

impl Array {
    /// Parses the received bytes. True if the command is complete.
    fn advance(&mut self, buffer: &[u8], limits: CommandLimits) -> Result<bool, ProtocolError> {
        while self.left > 0 {
            let length = match self.coming {
                Some(length) => length,
                None => {
                    match buffer.get(self.parsed) {
                        None => return Ok(false),
                        Some(b'$') => {}
                        Some(other) => return Err(ProtocolError::NoArgument(*other)),
                    }
                    let Some((length, parsed)) = number(buffer, self.parsed + 1).ok_or(ProtocolError::Length)? else {
                        return Ok(false);
                    };
                    let length = usize::try_from(length).map_err(|_| ProtocolError::Length)?;
                    // Compute the command's minimum size, to refuse an oversized command early. Each remaining argument
                    // takes at least six bytes.
                    let least = parsed.saturating_add(length).saturating_add(2 + (self.left - 1) * 6);
                    if least > limits.bytes.min(u32::MAX as usize) {
                        return Err(ProtocolError::Size(limits.bytes));
                    }
                    self.parsed = parsed;
                    self.coming = Some(length);
                    length
                }
            };
            let end = self.parsed + length;
            match buffer.get(end..end + 2) {
                None => return Ok(false),
                Some(b"\r\n") => {}
                Some(_) => return Err(ProtocolError::NoEnd),
            }
            // The casts are safe, because the check above limits a command to less than 4 GiB.
            self.arguments.push((self.parsed as u32, end as u32));
            self.parsed = end + 2;
            self.coming = None;
            self.left -= 1;
        }
        Ok(true)
    }
}

/// The first byte that a TLS client sends: the type of a handshake record (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 0x16;
/// The second byte that a TLS client sends: the record's major version.
const TLS_VERSION: u8 = 3;

/// Parses the number in the line that starts at `at`, and returns it with the start of the next line. Returns
/// `Some(None)` if the line is incomplete, and `None` if it is invalid.
#[allow(clippy::option_option)]
fn number(buffer: &[u8], at: usize) -> Option<Option<(i64, usize)>> {
    let rest = buffer.get(at..)?;
    let line = &rest[..rest.len().min(MAX_NUMBER_LINE_BYTES)];
    let Some(end) = line.iter().position(|byte| *byte == b'\n') else {
        return (rest.len() < MAX_NUMBER_LINE_BYTES).then_some(None);
    };
    let digits = line[..end].strip_suffix(b"\r")?;
    Some(Some((integer(digits)?, at + end + 1)))
}

/// Parses an inline command; `None` if the line is blank.
fn words(line: &[u8], limits: CommandLimits) -> Result<Option<Command>, ProtocolError> {
    let mut bytes = BytesMut::with_capacity(line.len());
    let mut arguments = Vec::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        if arguments.len() == limits.arguments {
            return Err(ProtocolError::Arguments(limits.arguments));
        }
        let from = bytes.len() as u32;
        rest = word(rest, &mut bytes)?.trim_ascii_start();
        arguments.push((from, bytes.len() as u32));
    }
    if arguments.is_empty() {
        return Ok(None);
    }
    let command = Command {
        bytes: bytes.freeze(),
        arguments,
    };
    let last = command.argument(command.len() - 1);
    let name = command.name();
    if last.starts_with(b"HTTP/1.") || name.eq_ignore_ascii_case(b"host:") || name.eq_ignore_ascii_case(b"post") {
        return Err(ProtocolError::Http);
    }
    Ok(Some(command))
}

/// Parses one word: bare, in double quotes with escapes, or in single quotes. Returns the rest of the line.
fn word<'a>(line: &'a [u8], out: &mut BytesMut) -> Result<&'a [u8], ProtocolError> {
    let mut at = 0;
    let mut quote = None;
    while let Some(&byte) = line.get(at) {
        at += 1;
        match (quote, byte) {
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, byte) if byte.is_ascii_whitespace() => return Ok(&line[at - 1..]),
            (Some(open), byte) if byte == open => {
                // A closing quote must end the word.
                return match line.get(at) {
                    Some(next) if !next.is_ascii_whitespace() => Err(ProtocolError::Quotes),
                    _ => Ok(&line[at..]),
                };
            }
            (Some(b'"'), b'\\') => {
                let (escaped, taken) = escape(&line[at..]).ok_or(ProtocolError::Quotes)?;
                out.extend_from_slice(&[escaped]);
                at += taken;
            }
            (Some(b'\''), b'\\') if line.get(at) == Some(&b'\'') => {
                out.extend_from_slice(b"'");
                at += 1;
            }
            (_, byte) => out.extend_from_slice(&[byte]),
        }
    }
    match quote {
        None => Ok(&[]),
        Some(_) => Err(ProtocolError::Quotes),
    }
}

/// Parses an escape sequence. `rest` begins after the backslash. Returns the byte that the sequence stands for, and how
/// many bytes of `rest` it takes.
fn escape(rest: &[u8]) -> Option<(u8, usize)> {
    if let [b'x', high, low, ..] = rest
        && let (Some(high), Some(low)) = (char::from(*high).to_digit(16), char::from(*low).to_digit(16))
    {
        return Some(((high * 16 + low) as u8, 3));
    }
    let escaped = match *rest.first()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    };
    Some((escaped, 1))
}

#[cfg(test)]
mod tests;
