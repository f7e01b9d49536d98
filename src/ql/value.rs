//! TessariQL values.

use bytes::Bytes;
use jiff::Timestamp;
use rust_decimal::Decimal;
use std::collections::BTreeMap;
use std::time::Duration;
use uuid::Uuid;

/// The fields of an object, sorted by name.
pub type Object = BTreeMap<String, Value>;

/// A TessariQL value. `Display` prints source text that parses back to an equal value.
#[derive(Clone, Debug, Default, PartialEq, derive_more::From)]
pub enum Value {
    /// Absent: a field that is `NONE` does not exist.
    #[default]
    None,
    /// An explicit null. Unlike a field that is `NONE`, a field that is `NULL` exists.
    Null,
    Bool(bool),
    #[from(i64, u32)]
    Int(i64),
    /// A binary floating-point number. The parser never produces NaN or infinity.
    Float(f64),
    /// An exact decimal of up to 28 digits.
    Decimal(Decimal),
    #[from(String, &str)]
    String(String),
    Bytes(Bytes),
    /// A duration, never negative, at most `u64::MAX` nanoseconds (584 years).
    Duration(Duration),
    /// A point in time, with nanosecond precision.
    Datetime(Timestamp),
    Uuid(Uuid),
    Array(Vec<Value>),
    Object(Object),
}

impl Value {
    /// The name of the value's type, for error messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::None => "NONE",
            Self::Null => "NULL",
            Self::Bool(_) => "a boolean",
            Self::Int(_) => "a whole number",
            Self::Float(_) => "a float",
            Self::Decimal(_) => "a decimal",
            Self::String(_) => "a string",
            Self::Bytes(_) => "bytes",
            Self::Duration(_) => "a duration",
            Self::Datetime(_) => "a datetime",
            Self::Uuid(_) => "a uuid",
            Self::Array(_) => "an array",
            Self::Object(_) => "an object",
        }
    }

    /// A datetime from milliseconds since the epoch, as in the Kafka protocol: -1 means none (`NULL`).
    /// Times outside the years 0 to 9999 stay numbers.
    pub fn from_millis(millis: i64) -> Self {
        if millis == -1 {
            return Self::Null;
        }
        match Timestamp::from_millisecond(millis) {
            Ok(instant) if printable(instant) => Self::Datetime(instant),
            _ => Self::Int(millis),
        }
    }

    /// An object with these fields, without those that are `NONE`.
    pub fn object<K: Into<String>>(fields: impl IntoIterator<Item = (K, Value)>) -> Self {
        // `collect` would compile a sort for each type of iterator.
        let mut object = BTreeMap::new();
        for (name, value) in fields.into_iter().filter(|(_, value)| *value != Self::None) {
            object.insert(name.into(), value);
        }
        Self::Object(object)
    }

    /// Returns the field `name` of an object. Returns `NONE` if the field is missing or the value is not an object.
    pub fn field(&self, name: &str) -> &Self {
        match self {
            Self::Object(fields) => fields.get(name).unwrap_or(&Self::None),
            _ => &Self::None,
        }
    }

    /// Returns the items of an array, or an empty slice for any other value.
    pub fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    /// The text of a string.
    pub fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// Removes fields that are `NONE`, at any depth.
    pub fn prune(&mut self) {
        match self {
            Self::Array(items) => items.iter_mut().for_each(Self::prune),
            Self::Object(fields) => prune(fields),
            _ => {}
        }
    }

    /// The text that is hashed to choose a message's partition: a string without quotes, anything else as printed.
    /// `None` for `NONE` and `NULL`, which don't determine a partition.
    pub fn placement_text(&self) -> Option<String> {
        match self {
            Self::None | Self::Null => None,
            Self::String(text) => Some(text.clone()),
            Self::Decimal(number) => Some(number.to_string()),
            Self::Datetime(instant) => Some(rfc3339(*instant)),
            Self::Uuid(id) => Some(id.to_string()),
            other => Some(other.to_string()),
        }
    }
}

/// Removes fields that are `NONE`, at any depth.
pub fn prune(fields: &mut Object) {
    fields.retain(|_, value| *value != Value::None);
    fields.values_mut().for_each(Value::prune);
}

impl From<u64> for Value {
    /// Saturates at `i64::MAX`.
    fn from(number: u64) -> Self {
        Self::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::None, Into::into)
    }
}

/// True if the time can be written in RFC 3339 (years 0 to 9999).
fn printable(instant: Timestamp) -> bool {
    // This is 0000-01-01T00:00:00Z. No upper bound is needed, because `Timestamp` ends with the year 9999.
    instant.as_second() >= -62_167_219_200
}

/// Parses an RFC 3339 datetime; `None` if it is invalid or outside the years 0 to 9999.
pub fn parse_rfc3339(text: &str) -> Option<Timestamp> {
    // Check the format first, because the date library also accepts forms that RFC 3339 does not allow.
    let shape = |c: char| {
        if c.is_ascii_digit() {
            '0'
        } else {
            c.to_ascii_uppercase()
        }
    };
    let shape: String = text.chars().map(shape).collect();
    let (time, rest) = shape.split_at_checked(19)?;
    let zone = match rest.strip_prefix(".0") {
        Some(fraction) => fraction.trim_start_matches('0'),
        None => rest,
    };
    let valid =
        ["0000-00-00T00:00:00", "0000-00-00 00:00:00"].contains(&time) && ["Z", "+00:00", "-00:00"].contains(&zone);
    text.parse().ok().filter(|instant| valid && printable(*instant))
}

/// Formats a datetime in UTC with 3, 6 or 9 fractional digits, as few as possible.
pub fn rfc3339(instant: Timestamp) -> String {
    let digits = match instant.subsec_nanosecond() {
        nanos if nanos % 1_000_000 == 0 => 3,
        nanos if nanos % 1_000 == 0 => 6,
        _ => 9,
    };
    format!("{instant:.digits$}")
}

const SECOND: u64 = 1_000_000_000;

/// The units of durations in nanoseconds, largest first.
const UNITS: [(&str, u64); 8] = [
    ("w", 604_800 * SECOND),
    ("d", 86_400 * SECOND),
    ("h", 3_600 * SECOND),
    ("m", 60 * SECOND),
    ("s", SECOND),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("ns", 1),
];

/// Parses `(digits unit)+` with the units in any order; `None` if it is invalid or exceeds `u64::MAX` nanoseconds.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let mut rest = text;
    let mut total = 0u64;
    loop {
        let (count, tail) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let (unit, tail) = tail.split_at(tail.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(tail.len()));
        let (_, nanos) = UNITS.iter().find(|(name, _)| *name == unit)?;
        total = total.checked_add(count.parse::<u64>().ok()?.checked_mul(*nanos)?)?;
        if tail.is_empty() {
            return Some(Duration::from_nanos(total));
        }
        rest = tail;
    }
}

/// Formats a duration with the largest unit first, in h m s ms us ns; zero is `0s`.
pub fn duration_text(duration: Duration) -> String {
    let mut rest = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    if rest == 0 {
        return "0s".to_owned();
    }
    let mut out = String::new();
    for (unit, nanos) in &UNITS[2..] {
        if rest >= *nanos {
            out.push_str(&format!("{}{unit}", rest / nanos));
            rest %= nanos;
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_normalised() {
        for (source, printed) in [
            ("7d", "168h"),
            ("1w", "168h"),
            ("0s", "0s"),
            ("90m", "1h30m"),
            ("1500ms", "1s500ms"),
            ("30m1h", "1h30m"),
            ("1us1ns", "1us1ns"),
        ] {
            assert_eq!(duration_text(parse_duration(source).unwrap()), printed, "{source}");
        }
    }

    #[test]
    fn invalid_durations_are_refused() {
        for source in [
            "",
            "1",
            "h",
            "1.5h",
            "1x",
            "1h ",
            "99999999999999999999s",
            "600000000w",
            "-1s",
        ] {
            assert_eq!(parse_duration(source), None, "{source}");
        }
    }

    #[test]
    fn instants_are_written_in_utc_to_the_millisecond_or_finer() {
        for (source, printed) in [
            ("2026-10-22T11:45:47.225Z", "2026-10-22T11:45:47.225Z"),
            ("2026-10-22T13:45:47.225+02:00", "2026-10-22T11:45:47.225Z"),
            ("2026-10-22T11:45:47Z", "2026-10-22T11:45:47.000Z"),
            ("2026-10-22t11:45:47.1234z", "2026-10-22T11:45:47.123400Z"),
            ("1969-12-31T23:59:59.999999999Z", "1969-12-31T23:59:59.999999999Z"),
            ("0000-01-01T00:00:00Z", "0000-01-01T00:00:00.000Z"),
        ] {
            assert_eq!(rfc3339(parse_rfc3339(source).unwrap()), printed, "{source}");
        }
    }

    #[test]
    fn invalid_datetimes_are_refused() {
        for source in [
            "",
            "2026-10-22",
            "2026-10-22T11:45:47",
            "2026-13-22T11:45:47Z",
            "2026-02-30T11:45:47Z",
            "2026-10-22T11:45:47.Z",
            "2026-10-22T11:45:47Z[UTC]",
            "2026-10-22T11:45:47+0200",
            "0000-01-01T00:00:00+01:00",
            "é026-10-22T11:45:47Z",
        ] {
            assert_eq!(parse_rfc3339(source), None, "{source}");
        }
    }

    #[test]
    fn out_of_range_timestamps_stay_numbers() {
        assert_eq!(Value::from_millis(-1), Value::Null);
        assert_eq!(Value::from_millis(i64::MAX), Value::Int(i64::MAX));
        assert_eq!(Value::from_millis(i64::MIN), Value::Int(i64::MIN));
        assert_eq!(
            Value::from_millis(1_792_669_547_225).to_string(),
            "datetime '2026-10-22T11:45:47.225Z'"
        );
    }
}
