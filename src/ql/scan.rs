//! Splits a script into words for editors and the shell. Unlike the parser, this module accepts unfinished and invalid
//! scripts.

use super::error::Span;
use super::lexer::{Lexer, Token};

/// A word of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceWord {
    pub kind: SourceWordKind,
    /// The word's byte range in the script.
    pub span: Span,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceWordKind {
    /// A keyword, or a name without backticks.
    Plain,
    /// A name in backticks.
    Name,
    String,
    /// A string without its closing quote.
    OpenString,
    /// A number, a duration, bytes or a parameter.
    Literal,
    /// A punctuation mark, or anything that is not TessariQL.
    Mark,
}

impl SourceWord {
    /// Returns the word's text. `script` must be the script that the word came from.
    pub fn text<'s>(&self, script: &'s str) -> &'s str {
        script.get(self.span.start..self.span.end).unwrap_or_default()
    }
}

/// Splits a script into words, without comments.
pub fn source_words(script: &str) -> Vec<SourceWord> {
    let mut lexer = Lexer::new(script);
    let mut words = Vec::new();
    loop {
        let (kind, span) = match lexer.next() {
            Ok((Token::End, _)) => return words,
            Ok((token, span)) => (kind_of(&token), span),
            // The lexer has skipped the invalid text, so the loop can continue.
            Err(error) => {
                let span = error.span.unwrap_or_default();
                let kind = match script.as_bytes().get(span.start) {
                    Some(b'\'' | b'"') => SourceWordKind::OpenString,
                    Some(b'`') => SourceWordKind::Name,
                    _ => SourceWordKind::Mark,
                };
                (kind, span)
            }
        };
        words.push(SourceWord { kind, span });
    }
}

fn kind_of(token: &Token<'_>) -> SourceWordKind {
    match token {
        Token::Word(_) => SourceWordKind::Plain,
        Token::Name(_) => SourceWordKind::Name,
        Token::String(_) => SourceWordKind::String,
        Token::Mark(_) => SourceWordKind::Mark,
        _ => SourceWordKind::Literal,
    }
}

#[cfg(test)]
mod tests {
    use super::SourceWordKind::*;
    use super::*;

    #[test]
    fn wrong_and_unfinished_scripts_have_words_too() {
        let script = "READ -- a comment\n FROM `a-b`.t-2 § 0xz LIMIT 5; 'it\\'s' \"open";
        let words = source_words(script);
        let found: Vec<_> = words.iter().map(|word| (word.kind, word.text(script))).collect();
        assert_eq!(
            found,
            [
                (Plain, "READ"),
                (Plain, "FROM"),
                (Name, "`a-b`"),
                (Mark, "."),
                (Plain, "t-2"),
                (Mark, "§"),
                (Mark, "0xz"),
                (Plain, "LIMIT"),
                (Literal, "5"),
                (Mark, ";"),
                (String, "'it\\'s'"),
                (OpenString, "\"open"),
            ]
        );
    }
}
