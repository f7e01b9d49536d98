//! Helpers that the Avro, Protobuf and JSON Schema decoders share to produce JSON: for NaN and infinity, bytes and
//! times, and to limit the size of the output.

mod lossy;

pub use lossy::parse_lossy;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::SignedDuration;
use jiff::civil::{DateTime, date};
use serde::de::IgnoredAny;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The Unix epoch, 1970-01-01T00:00:00.
pub(crate) const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// The most levels that JSON text may be nested. Many parsers read no deeper.
const MAX_TEXT_DEPTH: usize = 127;

/// The most memory that one decoded key or value may take, in estimated bytes.
const MAX_BYTES: usize = 64 << 20;

/// A decoded key or value may take 1 MiB of memory, plus this many bytes for each byte of its encoded form. Without
/// this limit, a few bytes could expand to millions of values.
const MAX_GROWTH: usize = 512;

/// The most levels that a decoded value may be nested. Deeper data is refused, because receivers would not parse such
/// JSON either.
pub(crate) const MAX_DEPTH: usize = 100;

/// One valid JSON value as text, on one line. Unlike serde_json's `RawValue`, it may have any key.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub struct JsonText(pub(crate) String);

impl JsonText {
    pub fn get(&self) -> &str {
        &self.0
    }
}

impl From<Value> for JsonText {
    fn from(value: Value) -> Self {
        // This can't fail. It is faster than `Display`.
        Self(serde_json::to_string(&value).unwrap_or_default())
    }
}

/// The memory and the nesting depth (see [`MAX_DEPTH`]) that the decoding of one key or value may still use.
#[derive(Debug)]
pub(crate) struct Budget {
    /// The size of the whole budget, in bytes.
    given: usize,
    bytes: usize,
    depth: usize,
}

impl Budget {
    /// Creates the limits on memory and nesting for decoding an input of `len` bytes.
    pub(crate) fn new(len: usize) -> Self {
        let given = len.saturating_mul(MAX_GROWTH).saturating_add(1 << 20).min(MAX_BYTES);
        Self {
            given,
            bytes: given,
            depth: MAX_DEPTH,
        }
    }

    /// Charges the budget for one value with `len` bytes of text. Fails if the budget is used up.
    pub(crate) fn take(&mut self, len: usize) -> Result<(), String> {
        // Charge 64 bytes in addition to the text: 32 for the JSON value, and about 32 for its slot in a list or
        // object.
        let left = self.bytes.checked_sub(64).and_then(|left| left.checked_sub(len));
        self.bytes = left.ok_or_else(|| format!("decoded it takes more than {} MiB", self.given >> 20))?;
        Ok(())
    }

    /// Enters a nested value, and fails if it is nested too deeply. [`Budget::leave`] ends the nested value.
    pub(crate) fn enter(&mut self) -> Result<(), String> {
        self.depth = (self.depth.checked_sub(1)).ok_or_else(|| format!("nested deeper than {MAX_DEPTH} levels"))?;
        Ok(())
    }

    pub(crate) fn leave(&mut self) {
        self.depth += 1;
    }
}

/// Validates JSON, and returns it as its producer wrote it, so that numbers keep all their digits. Only line breaks
/// become spaces, and a byte order mark is removed.
///
/// # Errors
/// A sentence that says what is wrong with the bytes.
pub fn verbatim(bytes: &[u8]) -> Result<JsonText, String> {
    let bytes = &*utf8(bytes)?;
    check_depth(bytes)?;
    let text = str::from_utf8(bytes).map_err(|e| format!("not valid JSON: {e}"))?;
    serde_json::from_str::<IgnoredAny>(text).map_err(|e| format!("not valid JSON: {e}"))?;
    // Valid JSON has line breaks only between its tokens, so spaces can replace them.
    let has_breaks = bytes.contains(&b'\n') || bytes.contains(&b'\r');
    let text = text.trim_ascii();
    Ok(JsonText(if has_breaks {
        text.replace(['\r', '\n'], " ")
    } else {
        text.to_owned()
    }))
}

/// Strips the byte order mark that .NET and tools on Windows put before UTF-8 text.
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Returns text as UTF-8 without a byte order mark. Converts it from UTF-16 if its byte order mark says so.
fn utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    let text: Result<String, _> = match bytes.as_chunks() {
        ([[0xff, 0xfe], units @ ..], []) => char::decode_utf16(units.iter().copied().map(u16::from_le_bytes)).collect(),
        ([[0xfe, 0xff], units @ ..], []) => char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).collect(),
        _ => return Ok(without_bom(bytes).into()),
    };
    match text {
        Ok(text) => Ok(text.into_bytes().into()),
        Err(e) => Err(format!("not valid UTF-16: {e}")),
    }
}

/// Refuses JSON that is nested so deeply that its receivers would fail to parse it. serde_json does not check
/// the depth of a value that it skips.
pub fn check_depth(json: &[u8]) -> Result<(), String> {
    let mut depth = 0usize;
    let mut in_text = false;
    let mut escaped = false;
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_text => escaped = true,
            b'"' => in_text = !in_text,
            b'{' | b'[' if !in_text => depth += 1,
            b'}' | b']' if !in_text => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > MAX_TEXT_DEPTH {
            return Err(format!("the JSON is nested deeper than {MAX_TEXT_DEPTH} levels"));
        }
    }
    Ok(())
}

pub(crate) fn string(value: &str) -> Result<String, &'static str> {
    serde_json::from_str(value).map_err(|_| "expected text")
}

/// The text of each item of an array. `value` must be valid JSON.
pub(crate) fn items(value: &str) -> Result<Vec<&str>, &'static str> {
    Ok(parts(value.strip_prefix('[').ok_or("expected an array")?))
}

/// The text of each member of an object, by its name. `value` must be valid JSON.
pub fn members(value: &str) -> Result<BTreeMap<String, &str>, &'static str> {
    let parts = parts(value.strip_prefix('{').ok_or("expected an object")?);
    let pairs = parts.as_chunks().0.iter();
    pairs.map(|[name, member]| Ok((string(name)?, *member))).collect()
}

/// The names and values within an array or object. `rest` is its text after the opening bracket.
fn parts(mut rest: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        let Some(Ok(_)) = values.next() else { return parts };
        let (part, after) = rest.split_at(values.byte_offset());
        parts.push(part);
        rest = after;
    }
}

/// Encodes bytes as a JSON string: base64 with padding, in the standard alphabet.
pub(crate) fn bytes(bytes: &[u8]) -> Value {
    Value::String(STANDARD.encode(bytes))
}

/// Converts a double to a JSON number, or to `"NaN"`, `"Infinity"` or `"-Infinity"`.
pub(crate) fn double(value: f64) -> Value {
    match serde_json::Number::from_f64(value) {
        Some(number) => Value::Number(number),
        None if value.is_nan() => "NaN".into(),
        None if value > 0.0 => "Infinity".into(),
        None => "-Infinity".into(),
    }
}

/// Like [`double`], but prints the fewest digits that identify the `f32`: 0.1, and not 0.10000000149011612.
pub(crate) fn float(value: f32) -> Value {
    double(format!("{value:e}").parse().unwrap_or_else(|_| value.into()))
}

/// Formats a fraction of a second: an empty string for 0, or else a decimal point and 3, 6 or 9 digits.
pub(crate) fn fraction(nanoseconds: u32) -> String {
    match nanoseconds {
        0 => String::new(),
        n if n % 1_000_000 == 0 => format!(".{:03}", n / 1_000_000),
        n if n % 1_000 == 0 => format!(".{:06}", n / 1_000),
        n => format!(".{n:09}"),
    }
}

/// Seconds since 1970 as RFC 3339 without an offset, such as `2026-11-29T11:59:59.900`. None outside the years 0 to
/// 9999, which RFC 3339 cannot express.
pub(crate) fn date_time(seconds: i64, nanoseconds: u32) -> Option<String> {
    let time = EPOCH.checked_add(SignedDuration::from_secs(seconds)).ok()?;
    (time.year() >= 0).then(|| format!("{time}{}", fraction(nanoseconds)))
}

/// Formats days since 1970 as a date such as `2026-11-29`. `None` outside the years 0 to 9999.
pub(crate) fn day(days: i32) -> Option<String> {
    let text = date_time(i64::from(days) * 86_400, 0)?;
    text.split_once('T').map(|(day, _)| day.to_owned())
}
