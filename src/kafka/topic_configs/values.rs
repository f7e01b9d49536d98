//! The values that a configuration key takes, as in Kafka's `ConfigDef`.

use crate::schema::trim;
use consumer_groups::OffsetReset;
use itertools::Itertools;

/// Longest value in bytes, as in Kafka.
const MAX_VALUE: usize = i16::MAX as usize;

/// The valid values of a key. Bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Values {
    Boolean,
    OneOf(&'static [&'static str]),
    Int(i32, i32),
    /// -1, or 1 to 9.
    GzipLevel,
    /// A 64-bit integer that is at least this number.
    Long(i64),
    /// A decimal number from 0 to 1.
    Ratio,
    /// A list in which each item is `compact` or `delete`.
    Policies,
    /// `*`, or a list of `partition:broker`.
    Replicas,
    /// Where a share group begins to read: `earliest`, `latest` or a duration. See [`OffsetReset`].
    OffsetReset,
    /// The name of a topic, or the empty string.
    Topic,
    /// A list of `NAME://host:port`. Clients can't set it.
    Listeners,
}

impl Values {
    /// Kafka's type code in DescribeConfigs.
    pub(crate) fn type_code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::OneOf(_) | Self::OffsetReset | Self::Topic => 2,
            Self::Int(..) | Self::GzipLevel => 3,
            Self::Long(_) => 5,
            Self::Ratio => 6,
            Self::Policies | Self::Replicas | Self::Listeners => 7,
        }
    }

    /// Whether the value is a list, so that IncrementalAlterConfigs can append and subtract items.
    pub(crate) fn is_list(self) -> bool {
        matches!(self, Self::Policies | Self::Replicas)
    }

    /// Converts a value to the form that Kafka reports; `None` if the value is invalid.
    pub(super) fn normalise(self, text: &str) -> Option<String> {
        let text = Some(trim(text)).filter(|text| text.len() <= MAX_VALUE)?;
        let number = |is_valid: &dyn Fn(i64) -> bool| text.parse().ok().filter(|n| is_valid(*n)).map(|n| n.to_string());
        let items = || text.split(',').map(str::trim).filter(|_| !text.is_empty());
        match self {
            Self::Boolean => Some(text.to_ascii_lowercase()).filter(|text| text == "true" || text == "false"),
            Self::OneOf(valid) => valid.contains(&text).then(|| text.to_owned()),
            Self::OffsetReset => OffsetReset::parse(text).map(|_| text.to_owned()),
            Self::Topic => Some(text.to_owned()).filter(|name| !name.starts_with("__")),
            Self::Listeners => None,
            Self::Int(min, max) => number(&|n| (min.into()..=max.into()).contains(&n)),
            Self::GzipLevel => number(&|n| matches!(n, -1 | 1..=9)),
            Self::Long(min) => number(&|n| n >= min),
            Self::Ratio => text.parse().ok().filter(|n| (0.0..=1.0).contains(n)).map(ratio),
            Self::Policies => {
                let is_valid = items().all(|item| matches!(item, "compact" | "delete"));
                is_valid.then(|| items().unique().join(","))
            }
            Self::Replicas => {
                let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
                let is_replica = |item: &str| item.split_once(':').is_some_and(|(p, b)| is_number(p) && is_number(b));
                let is_valid = text == "*" || items().all(|item| item.is_empty() || is_replica(item));
                is_valid.then(|| items().join(","))
            }
        }
    }

    /// The valid values, for an error message.
    pub(super) fn expected(self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::OneOf(valid) => format!("one of {}", valid.join(", ")),
            Self::OffsetReset => "earliest, latest, or a duration such as by_duration:PT1H".to_owned(),
            Self::Topic => "the name of a topic that does not begin with __".to_owned(),
            Self::Listeners => "set by --kafka-advertise".to_owned(),
            Self::Int(min, max) => format!("a number from {min} to {max}"),
            Self::GzipLevel => "-1, or a number from 1 to 9".to_owned(),
            Self::Long(i64::MIN) => "a number".to_owned(),
            Self::Long(min) => format!("a number, at least {min}"),
            Self::Ratio => "a number from 0 to 1".to_owned(),
            Self::Policies => "delete, compact, or both with a comma between them".to_owned(),
            Self::Replicas => "*, or a list of partition:broker".to_owned(),
        }
    }
}

/// A number from 0 to 1 as Java prints it: `1.0`, `0.01`, `1.0E-4`.
pub(super) fn ratio(number: f64) -> String {
    if number == 0.0 || number >= 0.001 {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    if text.contains('.') {
        text
    } else {
        text.replace('E', ".0E")
    }
}
