//! Escapes the characters that a terminal interprets as commands, or that reorder text.
//!
//! Names, keys and values can come from any client, and a file or a pipe may reach a terminal later. So both programs
//! print through this crate, whatever their output is. `tests/repository` lists the exceptions.
//!
//! The escapes are `\n`, `\r`, `\t` and `\uXXXX`. JSON and TessariQL both have them, so escaped text in either notation
//! still parses to the same value.

mod quote;

pub use quote::{Quoted, shell_word};

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, Write};

/// Like `println!`, but prints exactly one line: see [`escape`].
#[macro_export]
macro_rules! outln {
    ($($format:tt)*) => { println!("{}", $crate::escape(&format!($($format)*))) };
}

/// Like [`outln!`], for standard error. A failure there can't be reported, and is ignored.
#[macro_export]
macro_rules! errln {
    ($($format:tt)*) => {{
        let line = format!("{}\n", $crate::escape(&format!($($format)*)));
        let _ = std::io::Write::write_all(&mut $crate::err(), line.as_bytes());
    }};
}

/// Escapes all control characters, including line feeds and tabs, and the characters that set the direction of text.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_if(text, is_harmful)
}

/// Like [`escape`], but keeps line feeds and tabs.
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    escape_if(text, |c| is_harmful(c) && !matches!(c, '\n' | '\t'))
}

fn is_harmful(c: char) -> bool {
    let reorders = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    reorders || c.is_control()
}

/// Like `text.contains(matches)`, but many times as fast for ASCII text without a match.
pub fn contains(text: &str, matches: impl Fn(char) -> bool) -> bool {
    let may_match = |byte: u8| !byte.is_ascii() | matches(char::from(byte & 0x7f));
    // Unlike `any`, a fold has no early exit, so the compiler checks many bytes with one instruction.
    text.bytes().fold(false, |found, byte| found | may_match(byte)) && text.contains(matches)
}

fn escape_if(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !contains(text, &needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match c {
            c if !needs_escape(c) => out.push(c),
            '\n' | '\r' | '\t' => out.extend(c.escape_default()),
            // Writing to a string cannot fail.
            c => _ = write!(out, "\\u{:04x}", u32::from(c)),
        }
    }
    Cow::Owned(out)
}

/// Like [`String::from_utf8_lossy`], which checks valid text much more slowly.
fn text(bytes: &[u8]) -> Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// A writer that applies [`escape_lines`]. Each write must hold whole characters: invalid UTF-8 becomes U+FFFD.
pub struct Escaping<W>(pub W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(escape_lines(&text(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Standard output, for text of several lines.
pub fn out() -> Escaping<io::Stdout> {
    Escaping(io::stdout())
}

/// Standard error, for text of several lines.
pub fn err() -> Escaping<io::Stderr> {
    Escaping(io::stderr())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key that contains `ESC ] 0 ;` would change the terminal's title. Other escape sequences do more harm.
    #[test]
    fn no_client_can_send_commands_to_the_terminal() {
        assert_eq!(escape("plain é 漢"), "plain é 漢");
        assert_eq!(escape("a\u{1b}]0;b\u{7}\n"), r"a\u001b]0;b\u0007\n");
        assert_eq!(escape("\u{202e}txt.exe\u{9b}2J\u{7f}"), r"\u202etxt.exe\u009b2J\u007f");
        assert_eq!(escape_lines("a\tb\r\n"), "a\tb\\r\n");
    }

    #[test]
    fn a_byte_that_is_a_command_in_latin_1_is_not_written() {
        let mut out = Escaping(Vec::new());
        out.write_all(b"\x9b2J").unwrap();
        assert_eq!(out.0, "\u{fffd}2J".as_bytes());
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let text: String = ('\0'..='\u{2100}').flat_map(|c| ['\\', c]).collect();
        let value = serde_json::json!({ &text: [&text] });
        let mut out = Escaping(Vec::new());
        serde_json::to_writer_pretty(&mut out, &value).unwrap();
        let json = String::from_utf8(out.0).unwrap();
        assert!(!json.contains(|c| is_harmful(c) && c != '\n'));
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap(), value);
    }
}
