//! Parses JSON that RFC 8259 allows, but that a [`Value`] can't hold exactly.

use serde_json::Value;

/// The length of an escape like `\u20ac`.
const UNICODE_ESCAPE_LEN: usize = 6;

/// Parses `json`. A number beyond the range of `f64` becomes the nearest finite one, and an unpaired UTF-16 surrogate
/// becomes U+FFFD.
///
/// # Errors
/// If serde_json refuses the text for another reason, such as its depth.
pub fn parse_lossy(json: &str) -> serde_json::Result<Value> {
    json_tree::parse(json).or_else(|_| json_tree::parse(approximate(json)))
}

fn approximate(json: &str) -> String {
    let mut rest = json;
    let mut out = String::with_capacity(rest.len());
    let mut in_string = false;
    while let Some(first) = rest.chars().next() {
        let (len, replacement) = match first {
            '\\' => escape(rest),
            '0'..='9' if !in_string => unsigned_number(rest),
            _ => (first.len_utf8(), None),
        };
        in_string ^= first == '"';
        out.push_str(replacement.unwrap_or(&rest[..len]));
        rest = &rest[len..];
    }
    out
}

/// Returns the length of the JSON escape or surrogate pair that `text` begins with. For an unpaired surrogate, also
/// returns its replacement, U+FFFD.
fn escape(text: &str) -> (usize, Option<&'static str>) {
    let unit_at = |start: usize| {
        let digits = text.get(start..start + UNICODE_ESCAPE_LEN)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let units = [0, UNICODE_ESCAPE_LEN].into_iter().map_while(unit_at);
    match char::decode_utf16(units).next() {
        Some(Ok(character)) => (character.len_utf16() * UNICODE_ESCAPE_LEN, None),
        Some(Err(_)) => (UNICODE_ESCAPE_LEN, Some("\u{fffd}")),
        None => (r"\n".len(), None),
    }
}

/// Returns the length of the JSON number that `text` begins with. If the number is too large for an `f64`, also returns
/// its replacement, the text of `f64::MAX`.
fn unsigned_number(text: &str) -> (usize, Option<&'static str>) {
    let len = text.find(|c| !"0123456789.eE+-".contains(c)).unwrap_or(text.len());
    let is_too_large = serde_json::from_str::<f64>(&text[..len]).is_err();
    (len, is_too_large.then_some("1.7976931348623157e308"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_what_a_value_cannot_hold_is_changed() {
        for (text, expected) in [
            ("1e999", json!(f64::MAX)),
            ("[-1.5E+999, 7, 1e-2]", json!([f64::MIN, 7, 0.01])),
            (r#"["€\"1e999\\", 1e999]"#, json!(["€\"1e999\\", f64::MAX])),
            (r#""\ud83d\ud83d\ude00\ude00""#, json!("\u{fffd}\u{1f600}\u{fffd}")),
            (
                r#"{"\ud83d\n€€": "\\ud83d\u20ac"}"#,
                json!({"\u{fffd}\n€€": "\\ud83d€"}),
            ),
        ] {
            assert_eq!(parse_lossy(text).unwrap(), expected, "{text}");
        }
    }
}
