//! Splits the text of a `.proto` file into tokens, and parses its literals.

/// Splits text into names, numbers, quoted strings and punctuation characters. Comments are dropped.
pub(super) fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    let is_word = |c: char| c.is_alphanumeric() || "_+-".contains(c);
    let all = std::iter::from_fn(move || {
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        let length = match rest.chars().next()? {
            '/' if rest.starts_with("//") => rest.find('\n'),
            '/' if rest.starts_with("/*") => rest[2..].find("*/").map(|end| end + 4),
            quote @ ('"' | '\'') => {
                let mut escaped = false;
                let closes = |c| {
                    let was_escaped = escaped;
                    escaped = c == '\\' && !was_escaped;
                    c == quote && !was_escaped
                };
                rest[1..].find(closes).map(|end| end + 2)
            }
            first if is_word(first) => rest.find(|c| !is_word(c)),
            sign => Some(sign.len_utf8()),
        };
        let (token, behind) = rest.split_at(length.unwrap_or(rest.len()));
        rest = behind;
        Some(token)
    });
    all.filter(|token| !token.starts_with("//") && !token.starts_with("/*"))
}

/// The index of the first token that is one of `signs` and is not inside an option list or an option value.
pub(super) fn find_outside_options(tokens: &[&str], signs: &[&str]) -> Option<usize> {
    let mut depth = 0usize;
    let mut previous = "";
    tokens.iter().position(|token| {
        let begins_value = matches!(std::mem::replace(&mut previous, token), "=" | ":");
        match *token {
            "[" => depth += 1,
            "{" if depth > 0 || begins_value => depth += 1,
            "]" | "}" if depth > 0 => depth -= 1,
            _ => return depth == 0 && signs.contains(token),
        }
        false
    })
}

/// Parses a decimal, octal or hexadecimal integer. Its sign may be a separate token.
pub(super) fn integer(tokens: &[&str]) -> Option<i32> {
    let text = tokens.concat().to_ascii_lowercase();
    let radix = match text.trim_start_matches('-').as_bytes() {
        [b'0', b'x', ..] => 16,
        [b'0', ..] => 8,
        _ => 10,
    };
    i32::from_str_radix(&text.replacen("0x", "0", 1), radix).ok()
}

/// Joins the contents of quoted string tokens, and resolves their C-style escapes. `None` if a token is malformed, or
/// the result is not UTF-8.
pub(super) fn string(tokens: &[&str]) -> Option<String> {
    let mut bytes = Vec::new();
    for token in tokens {
        let mut rest = token.strip_prefix(['"', '\''])?.strip_suffix(['"', '\''])?;
        while let Some((plain, escape)) = rest.split_once('\\') {
            bytes.extend(plain.bytes());
            rest = unescape(escape, &mut bytes)?;
        }
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

/// Appends the value of the escape sequence at the start of `text`, and returns the remaining text.
fn unescape<'a>(text: &'a str, out: &mut Vec<u8>) -> Option<&'a str> {
    let first = text.chars().next()?;
    let (digits, radix, max_digits) = match first {
        '0'..='7' => (text, 8, 3),
        'x' | 'X' => (&text[1..], 16, 2),
        'u' => (&text[1..], 16, 4),
        'U' => (&text[1..], 16, 8),
        _ => {
            let (itself, rest) = text.split_at(first.len_utf8());
            match "abtnvfr".find(first) {
                Some(index) => out.push(b"\x07\x08\t\n\x0b\x0c\r"[index]),
                None => out.extend(itself.bytes()),
            }
            return Some(rest);
        }
    };
    let length = digits
        .chars()
        .take(max_digits)
        .take_while(|c| c.is_digit(radix))
        .count();
    let code = u32::from_str_radix(&digits[..length], radix).ok()?;
    match first {
        'u' | 'U' => out.extend(char::from_u32(code)?.to_string().bytes()),
        _ => out.push(u8::try_from(code).ok()?),
    }
    Some(&digits[length..])
}
