//! Values as text for a terminal.

use ql::{Object, Value};
use std::time::Duration;

/// How many bytes of a binary value are shown in hex.
const MAX_HEX_BYTES: usize = 32;

/// Formats a value for people: strings without quotes, bytes as text if they are printable, and `NULL` as nothing.
pub(super) fn shown(value: &Value) -> String {
    match value {
        Value::None | Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bytes(bytes) => match printable(bytes) {
            Some(text) => text.to_owned(),
            None if bytes.len() <= MAX_HEX_BYTES => value.to_string(),
            None => format!("0x{:x}.. ({} bytes)", bytes.slice(..MAX_HEX_BYTES), bytes.len()),
        },
        Value::Decimal(number) => number.to_string(),
        Value::Datetime(instant) => ql::value::rfc3339(*instant),
        Value::Uuid(id) => id.to_string(),
        Value::Array(items) if !items.iter().any(is_nested) => {
            let items: Vec<String> = items.iter().map(shown).collect();
            items.join(", ")
        }
        Value::Array(_) | Value::Object(_) => with_texts(value).to_string(),
        Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Duration(_) => value.to_string(),
    }
}

/// Formats the byte count in the field `name`, such as `55.9 GB`. The web console uses the same format.
pub(super) fn bytes(of: &Value, name: &str) -> Option<String> {
    let Value::Int(bytes) = of.field(name) else {
        return None;
    };
    let mut number = *bytes as f64;
    let mut unit = "B";
    for larger in ["kB", "MB", "GB", "TB", "PB"] {
        if number < 1000.0 {
            break;
        }
        number /= 1000.0;
        unit = larger;
    }
    // Round to three significant digits.
    let scale = match number {
        ..10.0 => 100.0,
        ..100.0 => 10.0,
        _ => 1.0,
    };
    Some(format!("{} {unit}", (number * scale).round() / scale))
}

/// Formats a duration without rounding, such as `7d` or `1h 30m`.
pub(super) fn exact_duration(time: Duration) -> String {
    let mut left = time.as_millis();
    let mut parts = Vec::new();
    for (unit, millis) in [
        ("d", 86_400_000),
        ("h", 3_600_000),
        ("m", 60_000),
        ("s", 1_000),
        ("ms", 1),
    ] {
        if left >= millis {
            parts.push(format!("{}{unit}", left / millis));
            left %= millis;
        }
    }
    if parts.is_empty() {
        "0s".to_owned()
    } else {
        parts.join(" ")
    }
}

fn is_nested(value: &Value) -> bool {
    matches!(value, Value::Array(_) | Value::Object(_))
}

/// Formats the headers of a Kafka record, such as `source=web, trace=17`.
pub(super) fn headers(list: &[Value]) -> String {
    let header = |header: &Value| match header {
        Value::Object(parts) => {
            let part = |name: &str| parts.get(name).map(shown).unwrap_or_default();
            format!("{}={}", part("key"), part("value"))
        }
        other => shown(other),
    };
    let headers: Vec<String> = list.iter().map(header).collect();
    headers.join(", ")
}

/// The text in a byte string, unless it has control characters other than line breaks and tabs.
fn printable(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    let is_binary = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
    (!text.contains(is_binary)).then_some(text)
}

/// Copies `value`, and converts each byte string in it that is printable UTF-8 to a string.
fn with_texts(value: &Value) -> Value {
    match value {
        Value::Bytes(bytes) => printable(bytes).map_or_else(|| value.clone(), Value::from),
        Value::Array(items) => Value::Array(items.iter().map(with_texts).collect()),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| (name.clone(), with_texts(value)));
            Value::Object(fields.collect::<Object>())
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ql::parse_literal;

    #[test]
    fn bytes_are_text_where_they_are_text() {
        for (source, text) in [
            ("0x632d3137", "c-17"),
            ("0x00ff", "0x00ff"),
            ("0x1b5b324a", "0x1b5b324a"),
            ("NULL", ""),
            ("dec 12.340", "12.340"),
            ("datetime '2026-10-22T11:45:47Z'", "2026-10-22T11:45:47.000Z"),
            ("['one', 'two']", "one, two"),
            ("{ a: 0x6869, b: [0x00] }", "{ a: 'hi', b: [0x00] }"),
        ] {
            assert_eq!(shown(&parse_literal(source).unwrap()), text, "{source}");
        }
        let long = Value::Bytes(vec![0xff; 1000].into());
        assert_eq!(shown(&long), format!("0x{}.. (1000 bytes)", "ff".repeat(MAX_HEX_BYTES)));
        let Value::Array(list) =
            parse_literal("[{ key: 'source', value: 0x776562 }, { key: 'x', value: NULL }]").unwrap()
        else {
            panic!("no array")
        };
        assert_eq!(headers(&list), "source=web, x=");
    }
}
