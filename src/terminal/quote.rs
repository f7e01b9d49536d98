//! Quotes names in the statements and commands that are printed for users to paste.

use std::fmt::{self, Display, Formatter, Write};

/// Formats a text as a string literal of TessariQL.
#[derive(Clone, Copy, Debug)]
pub struct Quoted<'a>(pub &'a str);

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_char('\'')?;
        for c in self.0.chars() {
            match c {
                '\n' => f.write_str("\\n")?,
                '\t' => f.write_str("\\t")?,
                '\r' => f.write_str("\\r")?,
                '\0' => f.write_str("\\0")?,
                '\\' => f.write_str("\\\\")?,
                '\'' => f.write_str("\\'")?,
                c => f.write_char(c)?,
            }
        }
        f.write_char('\'')
    }
}

/// Formats a text as one word of a POSIX shell's command line, with quotes if it needs them.
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/=@".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_a_quoted_word_as_its_text() {
        for text in ["plain.name", "", "a b", "x'; echo '$HOME `id` \\ \" * #"] {
            let command = format!("printf '<%s>' {}", shell_word(text));
            let output = std::process::Command::new("sh").args(["-c", &command]).output();
            assert_eq!(output.unwrap().stdout, format!("<{text}>").as_bytes());
        }
    }
}
