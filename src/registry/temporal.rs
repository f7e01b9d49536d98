//! Dates and times that are stored as integers: Avro's logical types, and those of Kafka Connect and Debezium.

use crate::json;
use jiff::civil::{Date, DateTime, Time};
use serde_json::Value;

const MILLIS: i64 = 1_000;
const MICROS: i64 = 1_000_000;
const NANOS: i64 = 1_000_000_000;

/// The meaning of an integer that holds a date or time. A variant's field is the number of units per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Temporal {
    /// Days since 1970.
    Date,
    /// A time of day, counted from midnight.
    Time(i64),
    /// An instant, counted from the start of 1970 in UTC.
    Timestamp(i64),
    /// A date and time without a time zone, counted from the start of 1970.
    LocalTimestamp(i64),
}

impl Temporal {
    /// Looks up the Avro logical type `logical`. `None` if it is no date or time type, or does not apply to the
    /// underlying type `below`.
    pub(crate) fn of_avro(below: &str, logical: &str) -> Option<Self> {
        Some(match (below, logical) {
            ("int", "date") => Self::Date,
            ("int", "time-millis") => Self::Time(MILLIS),
            ("long", "time-micros") => Self::Time(MICROS),
            ("long", "timestamp-millis") => Self::Timestamp(MILLIS),
            ("long", "timestamp-micros") => Self::Timestamp(MICROS),
            ("long", "timestamp-nanos") => Self::Timestamp(NANOS),
            ("long", "local-timestamp-millis") => Self::LocalTimestamp(MILLIS),
            ("long", "local-timestamp-micros") => Self::LocalTimestamp(MICROS),
            ("long", "local-timestamp-nanos") => Self::LocalTimestamp(NANOS),
            _ => return None,
        })
    }

    /// Looks up a date or time type of Kafka Connect or Debezium by its schema name.
    pub(crate) fn of_connect(name: &str) -> Option<Self> {
        Some(match name {
            "org.apache.kafka.connect.data.Date" | "io.debezium.time.Date" => Self::Date,
            "org.apache.kafka.connect.data.Time" | "io.debezium.time.Time" => Self::Time(MILLIS),
            "org.apache.kafka.connect.data.Timestamp" => Self::Timestamp(MILLIS),
            "io.debezium.time.MicroTime" => Self::Time(MICROS),
            "io.debezium.time.NanoTime" => Self::Time(NANOS),
            "io.debezium.time.Timestamp" => Self::LocalTimestamp(MILLIS),
            "io.debezium.time.MicroTimestamp" => Self::LocalTimestamp(MICROS),
            "io.debezium.time.NanoTimestamp" => Self::LocalTimestamp(NANOS),
            _ => return None,
        })
    }

    /// Converts `number`, a date or time of this type, to RFC 3339 text. Returns the number itself if RFC 3339 can't
    /// express it.
    pub(crate) fn json(self, number: i64) -> Value {
        let date_time = |units: i64| {
            let nanoseconds = number.rem_euclid(units) * (NANOS / units);
            json::date_time(number.div_euclid(units), nanoseconds as u32)
        };
        let time_of_day = |units| Some(date_time(units)?.strip_prefix("1970-01-01T")?.to_owned());
        let text = match self {
            Self::Date => i32::try_from(number).ok().and_then(json::day),
            Self::Time(units) => time_of_day(units),
            Self::Timestamp(units) => date_time(units).map(|text| text + "Z"),
            Self::LocalTimestamp(units) => date_time(units),
        };
        text.map_or_else(|| number.into(), Value::String)
    }

    /// Parses `text` into the stored integer. `None` if the text has the wrong format, or exceeds the integer's
    /// precision or range.
    pub(crate) fn parse(self, text: &str) -> Option<i64> {
        let local = |text: &str| {
            let has_offset = text.get(10..)?.contains(['+', '-']);
            let time = text.parse::<DateTime>().ok().filter(|_| !has_offset)?;
            Some(time.duration_since(json::EPOCH).as_nanos())
        };
        let (nanoseconds, units) = match self {
            Self::Date => {
                let date = text.parse::<Date>().ok().filter(|_| text.len() == 10)?;
                return Some(date.duration_since(json::EPOCH.date()).as_hours() / 24);
            }
            Self::Time(units) => {
                let time = text.parse::<Time>().ok().filter(|_| !text.contains(['+', '-']))?;
                (time.duration_since(Time::midnight()).as_nanos(), units)
            }
            Self::Timestamp(units) => match text.strip_suffix('Z') {
                // Parse a UTC time as a date and time without a zone, because `jiff::Timestamp` cannot represent the
                // last day of 9999.
                Some(text) => (local(text)?, units),
                None => (text.parse::<jiff::Timestamp>().ok()?.as_nanosecond(), units),
            },
            Self::LocalTimestamp(units) => (local(text)?, units),
        };
        let unit = i128::from(NANOS / units);
        i64::try_from(nanoseconds / unit)
            .ok()
            .filter(|_| nanoseconds % unit == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_the_number_cannot_hold_is_refused() {
        for (temporal, text, number) in [
            (Temporal::Date, "2024-10-04", Some(20_000)),
            (Temporal::Date, "2024-10-04T12:00:00", None),
            (Temporal::Time(MILLIS), "00:00:01.5", Some(1_500)),
            (Temporal::Time(MILLIS), "00:00:01.0005", None),
            (Temporal::Time(MILLIS), "00:00:01+02:00", None),
            (Temporal::Timestamp(MICROS), "1970-01-01T01:00:00+01:00", Some(0)),
            (Temporal::Timestamp(MICROS), "1970-01-01T01:00:00", None),
            (Temporal::Timestamp(NANOS), "9999-01-01T00:00:00Z", None),
            (Temporal::LocalTimestamp(MILLIS), "1969-12-31T23:59:59.999", Some(-1)),
            (Temporal::LocalTimestamp(MILLIS), "1970-01-01T01:00:00+01:00", None),
        ] {
            assert_eq!(temporal.parse(text), number, "{text}");
        }
    }
}
