//! Sizes with units, for statements and flags.

use rust_decimal::Decimal;
use rust_decimal::prelude::ToPrimitive;

const UNITS: [(&str, u64); 9] = [
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// Parses a number of bytes, such as `4096`, `10GB` or `1.5MiB`. Units ignore case, and a part of a byte is dropped.
/// `None` if the text is invalid, or if a size with a unit exceeds `i64::MAX`.
pub fn parse_size(text: &str) -> Option<u64> {
    let Some(at) = text.find(|c: char| c.is_ascii_alphabetic()) else {
        return text.parse().ok();
    };
    let (number, unit) = text.split_at(at);
    let (_, factor) = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    let bytes = Decimal::from_str_exact(number.trim_end())
        .ok()?
        .checked_mul((*factor).into())?;
    bytes.trunc().to_i64()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        for (text, bytes) in [("7", 7), ("10GB", 10_000_000_000), ("1.5kib", 1536), ("2 MiB", 2 << 20)] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in ["", "GB", "1.5", "-1kB", "10m", "10G", "1GB1", "9999999TB"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}
