//! TessariQL support for the line editor: completion, hints and colours.

use super::command;
use super::grammar::{expected, is_keyword};
use super::names::Names;
use ql::{SourceWord, SourceWordKind, source_words};
use rustyline::completion::{Completer, Pair};
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::{Hint, Hinter};
use rustyline::{Context, Helper, Validator};
use std::borrow::Cow;
use terminal::escape;

/// The maximum number of words that the editor shows as a hint.
const MAX_HINTS: usize = 6;

#[derive(Helper, Validator)]
pub(super) struct Assistant {
    pub(super) names: Names,
    /// The earlier lines of the unfinished statement.
    pub(super) before: String,
    /// Whether colours are on. Hints are shown only with colours, because they would otherwise look like input.
    pub(super) colors: bool,
}

/// A hint with the words that may come next. The editor shows them, but does not insert them.
pub(super) struct NextWords(String);

impl Hint for NextWords {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Assistant {
    /// Suggests what the user may type next in the current statement: keywords, kinds of names, and examples.
    fn expected(&self, line: &str) -> Vec<&'static str> {
        if let Some(kind) = command::argument(line).filter(|_| self.before.is_empty()) {
            return kind.into_iter().collect();
        }
        let script = self.script(line);
        let words = source_words(&script);
        if words.last().is_some_and(|word| word.kind == SourceWordKind::OpenString) {
            return Vec::new();
        }
        let is_end = |word: &SourceWord| word.text(&script) == ";";
        expected(&script, words.rsplit(is_end).next().unwrap_or_default())
    }

    fn script(&self, line: &str) -> String {
        format!("{}{line}", self.before)
    }
}

/// The name after the last `NAMESPACE` keyword in `script`.
fn namespace(script: &str) -> Option<&str> {
    let words = source_words(script);
    let is_keyword = |word: &SourceWord| word.text(script).eq_ignore_ascii_case("NAMESPACE");
    let at = words.iter().rposition(is_keyword)?;
    Some(words.get(at + 1)?.text(script).trim_matches('`'))
}

impl Completer for Assistant {
    type Candidate = Pair;

    fn complete(&self, line: &str, pos: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let line = &line[..pos];
        let is_break = |c: char| c.is_whitespace() || ",;=(){}[]".contains(c);
        let start = line.char_indices().rfind(|(_, c)| is_break(*c));
        let start = start.map_or(0, |(at, c)| at + c.len_utf8());
        let typed = &line[start..];
        if start == 0 && self.before.is_empty() && typed.starts_with('\\') {
            let commands = command::names().filter(|name| name.starts_with(typed));
            return Ok((0, commands.map(|name| pair(name.to_owned(), " ")).collect()));
        }
        let mut found = Vec::new();
        let script = self.script(&line[..start]);
        for next in self.expected(&line[..start]) {
            if next.starts_with('<') {
                let names = self.names.of(next, typed, namespace(&script)).into_iter();
                // Skip names with control characters, which a group's name may contain. The editor prints completions
                // without escaping, so the terminal would interpret these characters.
                let names = names.filter(|name| begins(name, typed) && escape(name) == name.as_str());
                found.extend(names.map(|name| {
                    let space = if name.ends_with('.') { "" } else { " " };
                    pair(name, space)
                }));
            } else if is_keyword(next) && begins(next, &typed.to_ascii_uppercase()) {
                let is_lower = typed.contains(|c: char| c.is_ascii_lowercase());
                let keyword = if is_lower {
                    next.to_ascii_lowercase()
                } else {
                    next.to_owned()
                };
                found.push(pair(keyword, " "));
            }
        }
        Ok((start, found))
    }
}

/// Whether `name` starts with `typed`. Backticks and quotes are ignored, so the user need not type them.
fn begins(name: &str, typed: &str) -> bool {
    let is_quote = ['`', '\''];
    name.starts_with(typed) || name.replace(is_quote, "").starts_with(&typed.replace(is_quote, ""))
}

fn pair(text: String, after: &str) -> Pair {
    Pair {
        replacement: format!("{text}{after}"),
        display: text,
    }
}

impl Hinter for Assistant {
    type Hint = NextWords;

    fn hint(&self, line: &str, pos: usize, _: &Context<'_>) -> Option<NextWords> {
        if !self.colors || pos < line.len() || !line.ends_with(' ') {
            return None;
        }
        let mut next = self.expected(line);
        if next.len() > MAX_HINTS {
            next.truncate(MAX_HINTS);
            next.push("..");
        }
        (!next.is_empty()).then(|| NextWords(next.join(" | ").replace(['<', '>'], "")))
    }
}

impl Highlighter for Assistant {
    fn highlight<'l>(&self, line: &'l str, _pos: usize) -> Cow<'l, str> {
        let mut out = String::with_capacity(line.len() * 2);
        let mut end = 0;
        for word in source_words(line) {
            let text = word.text(line);
            let color = match word.kind {
                SourceWordKind::Plain if is_keyword(text) => "1",
                SourceWordKind::String | SourceWordKind::OpenString => "32",
                SourceWordKind::Literal => "36",
                _ => continue,
            };
            out.push_str(&line[end..word.span.start]);
            out.push_str(&format!("\x1b[{color}m{text}\x1b[0m"));
            end = word.span.end;
        }
        out.push_str(&line[end..]);
        Cow::Owned(out)
    }

    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("\x1b[90m{hint}\x1b[0m"))
    }

    fn highlight_char(&self, _line: &str, _pos: usize, kind: CmdKind) -> bool {
        kind == CmdKind::Other
    }
}
