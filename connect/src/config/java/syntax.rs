//! Parses the format of `java.util.Properties`, and the value of `sasl.jaas.config`. Errors never quote the input,
//! which may hold secrets.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Parses a `.properties` file. Values are trimmed, as Kafka's clients trim them.
pub(super) fn properties(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut found = BTreeMap::new();
    let mut lines = text.lines().map(|line| line.trim_start_matches(BLANKS)).zip(1..);
    while let Some((first, number)) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let mut line = first.to_owned();
        while is_escape(&line) {
            line.pop();
            line.extend(lines.next().map(|(next, _)| next));
        }
        let mut separators = line
            .match_indices(|c| c == '=' || c == ':' || BLANKS.contains(&c))
            .map(|(at, _)| at);
        let (name, rest) = line.split_at(separators.find(|at| !is_escape(&line[..*at])).unwrap_or(line.len()));
        let rest = rest.trim_start_matches(BLANKS);
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
        let (Some(name), Some(value)) = (unescape(name), unescape(value)) else {
            return Err(format!(
                "line {number}: \\u needs four hex digits. Write \\\\ for a backslash"
            ));
        };
        // Later errors quote the name, so it must not be a secret that was wrapped onto its own line.
        let is_name = name
            .chars()
            .all(|c| matches!(c, 'a'..='z' | '0'..='9' | '.' | '_' | '-'));
        if !is_name || (value.is_empty() && !name.contains('.')) {
            return Err(format!(
                "line {number}: expected a property's name. To continue a value, end the line before with \\"
            ));
        }
        found.insert(name, value.trim().to_owned());
    }
    Ok(found)
}

/// Whether `text` ends with a backslash that is not itself escaped.
fn is_escape(text: &str) -> bool {
    (text.len() - text.trim_end_matches('\\').len()) % 2 == 1
}

fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut chars = text.chars();
    while let Some(mut next) = chars.next() {
        if next == '\\' {
            next = chars.next()?;
            if next == 'u' {
                let (digits, rest) = chars.as_str().split_at_checked(4)?;
                units.push(u16::from_str_radix(digits, 16).ok()?);
                chars = rest.chars();
                continue;
            }
            next = escaped(next);
        }
        units.extend_from_slice(next.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

fn escaped(letter: char) -> char {
    match letter {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'f' => '\x0c',
        other => other,
    }
}

/// Parses `CLASS required NAME="VALUE" ..;` into the class and its options. `None` if the text has another form.
pub(super) fn login_module(text: &str) -> Option<(String, BTreeMap<String, String>)> {
    let mut chars = text.strip_suffix(';')?.trim().chars().peekable();
    let class = token(&mut chars)?;
    let _control_flag = token(&mut chars)?;
    let mut options = BTreeMap::new();
    while chars.peek().is_some() {
        let name = token(&mut chars)?;
        chars.next_if_eq(&'=')?;
        skip_spaces(&mut chars);
        options.insert(name, token(&mut chars)?);
    }
    Some((class, options))
}

/// Takes a word or a quoted string, and the spaces after it.
fn token(chars: &mut Peekable<Chars<'_>>) -> Option<String> {
    let mut text = String::new();
    if let Some(quote) = chars.next_if(|c| matches!(c, '"' | '\'')) {
        while chars.next_if_eq(&quote).is_none() {
            text.push(match chars.next()? {
                '\\' => escaped(chars.next()?),
                other => other,
            });
        }
    } else {
        text.extend(std::iter::from_fn(|| {
            chars.next_if(|c| !c.is_whitespace() && !"=;".contains(*c))
        }));
        if text.is_empty() {
            return None;
        }
    }
    skip_spaces(chars);
    Some(text)
}

fn skip_spaces(chars: &mut Peekable<Chars<'_>>) {
    while chars.next_if(|c| c.is_whitespace()).is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_follow_javas_rules() {
        let text =
            "# no continuation \\\na=1\r\n ! c\n b : x\\\n   y \nc d=e\nk\\.l=\\u00e9\\ud83d\\ude00\\\\\nf.g\na=2";
        let expected = [("a", "2"), ("b", "xy"), ("c", "d=e"), ("k.l", "é😀\\"), ("f.g", "")];
        assert_eq!(
            properties(text),
            Ok(expected.map(|(name, value)| (name.into(), value.into())).into())
        );
        assert!(properties("\npath=C:\\users").unwrap_err().starts_with("line 2"));
    }

    #[test]
    fn a_wrapped_secret_is_refused_by_its_line_number() {
        for secret in ["hunter2", "X+hunter2==", "\"hunter2\";"] {
            let error = properties(&format!("sasl.password=\n{secret}")).unwrap_err();
            assert!(error.starts_with("line 2") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_password_may_hold_any_character() {
        let (class, options) = login_module(r#"a.B required username = ada password="p; ='\"\\" ;"#).unwrap();
        assert_eq!(
            [&class, &options["username"], &options["password"]],
            ["a.B", "ada", r#"p; ='"\"#]
        );
        for wrong in [
            "a.B required",
            "a.B x='1';",
            "a.B required x='1;",
            "a.B required; c.D required;",
        ] {
            assert_eq!(login_module(wrong), None, "{wrong}");
        }
    }
}
