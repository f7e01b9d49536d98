//! What the typed JSON of all schema types has in common: special numbers, bytes, times, and a limit on its size.

mod lossy;

pub use lossy::parse_lossy;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::SignedDuration;
use jiff::civil::{DateTime, date};
use serde_json::Value;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The beginning of 1970.
pub(crate) const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// Levels that JSON text may be nested. Many parsers read no deeper.
const MAX_TEXT_DEPTH: usize = 127;

/// Memory that one decoded key or value may take, in bytes by estimate.
const MAX_BYTES: usize = 64 << 20;

/// The same for each byte that it is decoded from, beyond the first MiB. A few bytes can stand for millions of values.
const MAX_GROWTH: usize = 512;

/// Values within values, beyond which bytes are refused. Receivers would not parse such JSON either.
pub(crate) const MAX_DEPTH: usize = 100;

/// What is left of the memory and of [`MAX_DEPTH`] while one key or value is decoded.
#[derive(Debug)]
pub(crate) struct Budget {
    /// In bytes, at the beginning.
    given: usize,
    bytes: usize,
    depth: usize,
}

impl Budget {
    /// A budget to decode `len` bytes with.
    pub(crate) fn new(len: usize) -> Self {
        let given = len.saturating_mul(MAX_GROWTH).saturating_add(1 << 20).min(MAX_BYTES);
        Self {
            given,
            bytes: given,
            depth: MAX_DEPTH,
        }
    }

    /// Takes one value with `len` bytes of text.
    pub(crate) fn take(&mut self, len: usize) -> Result<(), String> {
        // A JSON value takes 32 bytes, and what holds it in a list or object about as much again.
        let left = self.bytes.checked_sub(64).and_then(|left| left.checked_sub(len));
        self.bytes = left.ok_or_else(|| format!("decoded it takes more than {} MiB", self.given >> 20))?;
        Ok(())
    }

    /// Begins a value within the current one. [`Budget::leave`] ends it.
    pub(crate) fn enter(&mut self) -> Result<(), String> {
        self.depth = (self.depth.checked_sub(1)).ok_or_else(|| format!("nested deeper than {MAX_DEPTH} levels"))?;
        Ok(())
    }

    pub(crate) fn leave(&mut self) {
        self.depth += 1;
    }
}

/// JSON as its producer wrote it, so that numbers keep all their digits, but on one line and without a byte order mark.
///
/// # Errors
/// A sentence that says what is wrong with the bytes.
pub fn verbatim(bytes: &[u8]) -> Result<Box<RawValue>, String> {
    let bytes = &*utf8(bytes)?;
    check_depth(bytes)?;
    let invalid = |e| format!("not valid JSON: {e}");
    let value: &RawValue = serde_json::from_slice(bytes).map_err(invalid)?;
    if !bytes.contains(&b'\n') && !bytes.contains(&b'\r') {
        return Ok(value.to_owned());
    }
    // Valid JSON has line breaks only between its tokens.
    RawValue::from_string(value.get().replace(['\r', '\n'], " ")).map_err(invalid)
}

/// UTF-8 without the byte order mark that .NET and tools on Windows put before it.
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// The text behind any byte order mark, which may announce UTF-16.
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

/// Refuses JSON that is nested so deeply that readers would fail on it. Parsing without building a tree does not
/// notice.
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

pub(crate) fn string(value: &RawValue) -> Result<String, &'static str> {
    serde_json::from_str(value.get()).map_err(|_| "expected text")
}

pub(crate) fn items(value: &RawValue) -> Result<Vec<&RawValue>, &'static str> {
    serde_json::from_str(value.get()).map_err(|_| "expected an array")
}

pub(crate) fn members(value: &RawValue) -> Result<BTreeMap<String, &RawValue>, &'static str> {
    serde_json::from_str(value.get()).map_err(|_| "expected an object")
}

/// Base64 with padding, in the standard alphabet.
pub(crate) fn bytes(bytes: &[u8]) -> Value {
    Value::String(STANDARD.encode(bytes))
}

/// A number, or `"NaN"`, `"Infinity"` or `"-Infinity"`.
pub(crate) fn double(value: f64) -> Value {
    match serde_json::Number::from_f64(value) {
        Some(number) => Value::Number(number),
        None if value.is_nan() => "NaN".into(),
        None if value > 0.0 => "Infinity".into(),
        None => "-Infinity".into(),
    }
}

/// Like [`double`], with the fewest digits that name the `f32`: 0.1 and not 0.10000000149011612.
pub(crate) fn float(value: f32) -> Value {
    double(format!("{value:e}").parse().unwrap_or_else(|_| value.into()))
}

/// A fraction of a second: nothing, or a point and 3, 6 or 9 digits.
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

/// Days since 1970 as `2026-11-29`, with the same limits.
pub(crate) fn day(days: i32) -> Option<String> {
    let text = date_time(i64::from(days) * 86_400, 0)?;
    text.split_once('T').map(|(day, _)| day.to_owned())
}
