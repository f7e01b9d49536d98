//! The lexer: splits source text into tokens, one at a time.

use super::error::{Error, ErrorKind, Span};
use super::size::parse_size;
use super::value::parse_duration;
use bytes::Bytes;
use cluster::catalog::ObjectKind;
use cluster::catalog::identifier::{is_word, is_word_byte};
use std::time::Duration;

/// A token. Numbers stay text, as their type depends on the context.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token<'s> {
    /// A keyword or a name without backticks.
    Word(&'s str),
    /// A name in backticks, without the backticks.
    Name(&'s str),
    /// A number without fraction and exponent.
    Int(&'s str),
    /// A number with a fraction or an exponent.
    Float(&'s str),
    Duration(Duration),
    /// A number with a unit of size, in bytes.
    Size(u64),
    String(String),
    Bytes(Bytes),
    /// `$name`, without the dollar.
    Parameter(&'s str),
    /// One of `= ( ) { } [ ] , ; : . - *`.
    Mark(char),
    End,
}

#[derive(Clone)]
pub(super) struct Lexer<'s> {
    source: &'s str,
    at: usize,
}

impl<'s> Lexer<'s> {
    pub(super) fn new(source: &'s str) -> Self {
        Self { source, at: 0 }
    }

    pub(super) fn text(&self, span: Span) -> &'s str {
        self.source.get(span.start..span.end).unwrap_or_default()
    }

    /// The longest valid name of this kind that begins at `start`. A comment (`--`) ends the name.
    pub(super) fn name_at(&self, start: usize, kind: ObjectKind) -> &'s str {
        let text = &self.source[start..];
        // A topic's name also ends at a dot, because outside of backticks a dot separates the parts of a full name.
        let end = text
            .find(|c| !kind.allows(c) || c == '.' && kind == ObjectKind::Topic)
            .unwrap_or(text.len());
        text[..end].split("--").next().unwrap_or_default()
    }

    /// Returns the next token. At the end of the source, every call returns `End`.
    pub(super) fn next(&mut self) -> Result<(Token<'s>, Span), Error> {
        self.skip_blanks();
        let start = self.at;
        let Some(first) = self.rest().chars().next() else {
            return Ok((Token::End, Span { start, end: start }));
        };
        let token = match first {
            'A'..='Z' | 'a'..='z' | '_' => Token::Word(self.word()),
            '`' => self.name()?,
            '0'..='9' => self.number()?,
            '\'' | '"' => Token::String(self.string(first)?),
            '$' => {
                self.at += 1;
                let name = self.take_while(is_word_byte);
                if !is_word(name) {
                    return Err(self.invalid(start, "a parameter is $ and a name"));
                }
                Token::Parameter(name)
            }
            '=' | '(' | ')' | '{' | '}' | '[' | ']' | ',' | ';' | ':' | '.' | '-' | '*' => {
                self.at += 1;
                Token::Mark(first)
            }
            other => {
                self.at += other.len_utf8();
                let kind = ErrorKind::UnexpectedToken {
                    expected: "TessariQL".to_owned(),
                    found: format!("{other:?}"),
                };
                return Err(kind.at(self.span(start)));
            }
        };
        Ok((token, self.span(start)))
    }

    fn rest(&self) -> &'s str {
        &self.source[self.at..]
    }

    fn span(&self, start: usize) -> Span {
        Span { start, end: self.at }
    }

    fn invalid(&self, start: usize, message: &str) -> Error {
        ErrorKind::InvalidValue(message.to_owned()).at(self.span(start))
    }

    /// Consumes and returns the next ASCII bytes, up to the first one that `matches` rejects.
    fn take_while(&mut self, matches: impl Fn(u8) -> bool) -> &'s str {
        let start = self.at;
        self.at += self.rest().bytes().take_while(|b| b.is_ascii() && matches(*b)).count();
        &self.source[start..self.at]
    }

    fn skip_blanks(&mut self) {
        loop {
            self.at += self.rest().len() - self.rest().trim_start().len();
            if !self.rest().starts_with("--") {
                return;
            }
            self.at += self.rest().find('\n').unwrap_or_else(|| self.rest().len());
        }
    }

    /// Reads a keyword or a name. A hyphen is part of the word if it has a letter, a digit or `_` on both sides.
    fn word(&mut self) -> &'s str {
        let start = self.at;
        self.take_while(is_word_byte);
        while let [b'-', next, ..] = self.rest().as_bytes()
            && is_word_byte(*next)
        {
            self.at += 1;
            self.take_while(is_word_byte);
        }
        &self.source[start..self.at]
    }

    fn number(&mut self) -> Result<Token<'s>, Error> {
        let start = self.at;
        if self.rest().starts_with("0x") || self.rest().starts_with("0X") {
            self.at += 2;
            let digits = self.take_while(is_word_byte);
            return match decode_hex(digits) {
                Some(bytes) => Ok(Token::Bytes(bytes.into())),
                None => Err(self.invalid(start, "bytes are 0x and an even number of hexadecimal digits")),
            };
        }
        self.take_while(|b| b.is_ascii_digit());
        let mut float = false;
        if self.rest().starts_with('.') {
            self.at += 1;
            if self.take_while(|b| b.is_ascii_digit()).is_empty() {
                return Err(self.invalid(start, "a fraction needs a digit after the dot"));
            }
            float = true;
        }
        if let Some(b'e' | b'E') = self.rest().bytes().next() {
            self.at += 1;
            if let Some(b'+' | b'-') = self.rest().bytes().next() {
                self.at += 1;
            }
            if self.take_while(|b| b.is_ascii_digit()).is_empty() {
                return Err(self.invalid(start, "an exponent needs a digit"));
            }
            float = true;
        }
        let digits = self.at;
        let unit = self.take_while(is_word_byte);
        let text = &self.source[start..self.at];
        if unit.is_empty() {
            return Ok(if float { Token::Float(text) } else { Token::Int(text) });
        }
        if let Some(bytes) = parse_size(text) {
            return Ok(Token::Size(bytes));
        }
        match parse_duration(text) {
            Some(duration) if !float => Ok(Token::Duration(duration)),
            _ => {
                let message = format!(
                    "{} is not a number, a duration (ns us ms s m h d w, 584 years at most) or a size (B kB MB GB TB \
                     KiB MiB GiB TiB)",
                    shorten(text, digits - start + 16)
                );
                Err(self.invalid(start, &message))
            }
        }
    }

    /// A name in backticks. It has no escapes and ends on the same line.
    fn name(&mut self) -> Result<Token<'s>, Error> {
        let start = self.at;
        let inner = &self.rest()[1..];
        let end = inner.find(['`', '\n']).unwrap_or(inner.len());
        self.at += 1 + end;
        if !self.rest().starts_with('`') {
            return Err(self.invalid(start, "the name has no closing backtick"));
        }
        self.at += 1;
        Ok(Token::Name(&inner[..end]))
    }

    fn string(&mut self, quote: char) -> Result<String, Error> {
        let start = self.at;
        self.at += 1;
        let mut out = String::new();
        loop {
            let rest = self.rest();
            let Some(at) = rest.find([quote, '\\']) else {
                self.at = self.source.len();
                return Err(self.invalid(start, "the string has no closing quote"));
            };
            out.push_str(&rest[..at]);
            self.at += at + 1;
            if rest[at..].starts_with(quote) {
                return Ok(out);
            }
            let escape = self.at - 1;
            let Some(c) = self.rest().chars().next() else {
                return Err(self.invalid(start, "the string has no closing quote"));
            };
            self.at += c.len_utf8();
            out.push(match c {
                'n' => '\n',
                't' => '\t',
                'r' => '\r',
                '0' => '\0',
                '\\' | '\'' | '"' => c,
                'u' if let Some(c) = self.code_point() => c,
                _ => return Err(self.invalid(escape, r#"the escapes of a string are \n \t \r \0 \\ \' \" \uXXXX"#)),
            });
        }
    }

    /// Reads the four hexadecimal digits after `\u`. `None` if they are missing, or name a surrogate.
    fn code_point(&mut self) -> Option<char> {
        let bytes = decode_hex(self.rest().get(..4)?)?;
        let c = char::from_u32(u16::from_be_bytes(bytes.try_into().ok()?).into())?;
        self.at += 4;
        Some(c)
    }
}

/// Decodes an even number of hexadecimal digits.
pub(super) fn decode_hex(digits: &str) -> Option<Vec<u8>> {
    data_encoding::HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()
}

/// Truncates the text to at most `limit` bytes, for use in error messages.
pub(super) fn shorten(text: &str, limit: usize) -> &str {
    let end = (0..=limit.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}
