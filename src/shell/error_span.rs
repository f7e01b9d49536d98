//! Shows where in a script an error is.

use super::grammar;
use ql::{ErrorDetails, SourceWordKind, source_words};
use std::ops::Range;
use terminal::escape;
use unicode_width::UnicodeWidthStr;

/// How many characters of a long line are shown on each side of the error.
const CONTEXT_CHARS: usize = 40;

/// Formats the error, and below it the script's line with the faulty part underlined.
pub(super) fn underlined(script: &str, mut error: ErrorDetails) -> String {
    let span = error.span.take();
    let what = error.to_string();
    match span.and_then(|span| lines(script, &what, span.start..span.end)) {
        Some(lines) => format!("{}\n{lines}", escape(&what)),
        None => escape(&what).into_owned(),
    }
}

fn lines(script: &str, what: &str, span: Range<usize>) -> Option<String> {
    let text = script.trim_end();
    let mut place = span.start.min(text.len())..span.end.min(text.len());
    if let Some(name) = named(text, what, place.clone()) {
        place = name;
    } else if text.get(place.clone())?.len() >= text.trim_end_matches(';').trim().len() {
        // Underline nothing, because the error's span covers the whole script.
        return None;
    }
    let before = text.get(..place.start)?;
    let before = &before[before.rfind('\n').map_or(0, |at| at + 1)..];
    let line = text[place.start..].lines().next().unwrap_or_default();
    let (marked, after) = line.split_at_checked(place.len().min(line.len()))?;

    let skipped = before.chars().count().saturating_sub(CONTEXT_CHARS);
    let before: String = before.chars().skip(skipped).collect();
    let marked: String = marked.chars().take(CONTEXT_CHARS).collect();
    let after: String = after.chars().take(CONTEXT_CHARS).collect();
    let before = escape(&before);
    let marked = escape(&marked);
    let blanks = " ".repeat(before.width());
    let marks = "^".repeat(marked.width().max(1));
    Some(format!("  {before}{marked}{}\n  {blanks}{marks}", escape(&after)))
}

/// Narrows an error's span to the name that the error message mentions. This helps with errors from executing a
/// statement, whose span is the whole statement.
fn named(script: &str, what: &str, place: Range<usize>) -> Option<Range<usize>> {
    let words = source_words(script.get(place.clone())?);
    if words.len() < 2 {
        return None;
    }
    // Search only the part of the error message before its first semicolon. The rest is advice, which may mention other
    // names.
    let what = what.split(';').next().unwrap_or_default();
    let says = |name: &str| {
        let mut names = what.split(|c: char| !c.is_alphanumeric() && !"_-@".contains(c));
        names.any(|mentioned| mentioned == name)
    };
    let found = words.iter().rfind(|word| {
        let text = word.text(&script[place.clone()]);
        match word.kind {
            SourceWordKind::Plain => says(text) && !grammar::is_keyword(text),
            SourceWordKind::Name | SourceWordKind::String => says(text.trim_matches(['`', '\'', '"'])),
            _ => false,
        }
    })?;
    Some(place.start + found.span.start..place.start + found.span.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(message: &str, start: usize, end: usize) -> ErrorDetails {
        ErrorDetails {
            span: Some(ql::Span { start, end }),
            ..message.into()
        }
    }

    #[test]
    fn the_place_of_an_error_is_underlined() {
        for (script, message, shown) in [
            (
                "READ FORM t;",
                at("expected FROM, found `FORM`", 5, 9),
                "expected FROM, found `FORM`\n  READ FORM t;\n       ^^^^",
            ),
            (
                "USE NAMESPACE é;\nREAD FROM ordes\n LIMIT 5;",
                at("the topic ordes does not exist; did you mean LIMIT?", 18, 42),
                "the topic ordes does not exist; did you mean LIMIT?\n  READ FROM ordes\n            ^^^^^",
            ),
            (
                "GRANT read ON `a-b` TO ada;",
                at("the topic a-b does not exist", 0, 26),
                "the topic a-b does not exist\n  GRANT read ON `a-b` TO ada;\n                ^^^^^",
            ),
            (
                "READ",
                at("expected FROM, found the end", 4, 4),
                "expected FROM, found the end\n  READ\n      ^",
            ),
            (
                "READ FROM t;",
                at("authentication required", 0, 11),
                "authentication required",
            ),
            (
                "READ FROM t;",
                "authentication required".into(),
                "authentication required",
            ),
            ("x", at("another script", 7, 9), "another script\n  x\n   ^"),
        ] {
            assert_eq!(underlined(script, message), shown);
        }
    }

    #[test]
    fn a_long_line_is_shown_in_part() {
        let script = format!("CREATE t = {{ a: '{}' }} FORM;", "x".repeat(1000));
        let start = script.find("FORM").unwrap();
        let shown = underlined(&script, at("wrong", start, start + 4));
        let lines: Vec<&str> = shown.lines().collect();
        assert!(lines[1].ends_with("xx' } FORM;") && lines[1].len() < 100, "{shown}");
        assert_eq!(lines[1].find("FORM"), lines[2].find('^'), "{shown}");
    }
}
