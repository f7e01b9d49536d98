//! TessariQL identifiers: which names are plain words, and how to quote all other names.

use std::fmt::{self, Display, Formatter};

pub use terminal::Quoted;

/// Words that need backticks to be used as a name. Every other keyword may name a topic.
const RESERVED: &str = "ALTER BEGIN CANCEL COMMIT CREATE DATABASE DATETIME DEC DEFINE DEL DELETE DROP EXISTS FALSE \
    FROM GET GRANT IF INFO INSERT KEYS LET MERGE NAMESPACE NONE NOT NULL ON PASSWORD PUT READ RETURN REVOKE ROLE \
    SELECT SET STORE TO TRUE UPDATE UPSERT USE USER UUID WHERE";

/// Whether a word is reserved, ignoring case.
pub fn is_reserved(word: &str) -> bool {
    RESERVED.split(' ').any(|reserved| word.eq_ignore_ascii_case(reserved))
}

/// Whether a text is one word: `[A-Za-z_][A-Za-z0-9_]*`.
pub fn is_word(text: &str) -> bool {
    text.bytes().all(is_word_byte) && text.bytes().next().is_some_and(|first| !first.is_ascii_digit())
}

/// Whether a byte is an ASCII letter, a digit or `_`, and so may appear in a word (see `is_word`).
pub fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Formats a name for a statement: `orders`, but `` `payment-events` `` and `` `user` ``.
#[derive(Clone, Copy, Debug)]
pub struct Identifier<'a>(pub &'a str);

impl Display for Identifier<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if is_word(self.0) && !is_reserved(self.0) {
            f.write_str(self.0)
        } else {
            write!(f, "`{}`", self.0)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_words_stand_without_backticks() {
        for (name, written) in [
            ("orders", "orders"),
            ("consumer", "consumer"),
            ("_x9", "_x9"),
            ("payment-events", "`payment-events`"),
            ("2026", "`2026`"),
            ("User", "`User`"),
            ("ada@example.com", "`ada@example.com`"),
        ] {
            assert_eq!(Identifier(name).to_string(), written);
        }
    }
}
