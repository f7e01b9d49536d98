//! Decimal numbers as text.

use num_bigint::{BigInt, Sign};

/// The longest unscaled value, in bytes: about 2,400 digits. The time of a conversion grows with the square of the
/// length.
const MAX_UNSCALED_BYTES: usize = 1000;

/// The largest allowed scale of a decimal, positive or negative. Without a limit, a huge scale would pad the text with
/// a huge number of zeros.
const MAX_SCALE: i64 = 10_000;

/// Formats `unscaled` / 10^`scale` without an exponent and with all digits of the scale, such as `12.30`. `unscaled` is
/// in two's complement, big-endian.
pub(crate) fn text(unscaled: &[u8], scale: i64) -> Result<String, String> {
    if unscaled.len() > MAX_UNSCALED_BYTES || !(-MAX_SCALE..=MAX_SCALE).contains(&scale) {
        return Err(format!(
            "a decimal of {} bytes and scale {scale} is too large",
            unscaled.len()
        ));
    }
    let (sign, magnitude) = BigInt::from_signed_bytes_be(unscaled).into_parts();
    let mut digits = magnitude.to_string();
    if scale < 0 && sign != Sign::NoSign {
        digits.extend(std::iter::repeat_n('0', scale.unsigned_abs() as usize));
    } else if scale > 0 {
        let scale = scale as usize;
        let missing = (scale + 1).saturating_sub(digits.len());
        digits.insert_str(0, &"0".repeat(missing));
        digits.insert(digits.len() - scale, '.');
    }
    if sign == Sign::Minus {
        digits.insert(0, '-');
    }
    Ok(digits)
}

/// The unscaled value and the scale of text such as `-12.30` or `5e-05`. The scale is not negative.
pub(crate) fn parse(text: &str) -> Result<(BigInt, i64), String> {
    let parsed = || {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let exponent: i16 = exponent.parse().ok()?;
        let mut digits = whole.strip_prefix('-').unwrap_or(whole).bytes().chain(fraction.bytes());
        let is_short = text.len() + usize::from(exponent.unsigned_abs()) <= 2 * MAX_UNSCALED_BYTES;
        let is_valid = is_short && digits.all(|digit| digit.is_ascii_digit());
        let unscaled: BigInt = is_valid.then(|| [whole, fraction].concat().parse().ok())??;
        let scale = fraction.len() as i64 - i64::from(exponent);
        Some((
            unscaled * BigInt::from(10).pow(scale.min(0).unsigned_abs() as u32),
            scale.max(0),
        ))
    };
    parsed().ok_or_else(|| {
        format!(
            "expected a decimal such as \"12.30\", of up to {} digits",
            2 * MAX_UNSCALED_BYTES
        )
    })
}

/// Converts the decimal `text` to its unscaled value (`text` times 10^`scale`), in big-endian two's complement. Fails
/// if that would need rounding, or more than `precision` digits.
pub(crate) fn unscaled(text: &str, scale: i64, precision: Option<usize>) -> Result<Vec<u8>, String> {
    let (given, given_scale) = parse(text)?;
    if !(-MAX_SCALE..=MAX_SCALE).contains(&scale) {
        return Err(format!("the scale {scale} is too large"));
    }
    let factor = BigInt::from(10).pow(scale.abs_diff(given_scale) as u32);
    let unscaled = if scale >= given_scale {
        given * factor
    } else if (&given % &factor).sign() == Sign::NoSign {
        given / factor
    } else {
        return Err(format!(
            "the decimal has more than {scale} digits after the decimal point"
        ));
    };
    match precision {
        Some(most) if unscaled.magnitude().to_string().len() > most => {
            Err(format!("the decimal has more than {most} digits"))
        }
        _ => Ok(unscaled.to_signed_bytes_be()),
    }
}

#[cfg(test)]
mod tests {
    use super::text;

    #[test]
    fn all_digits_of_the_scale_are_written() {
        for (unscaled, scale, expected) in [
            (&1230i64.to_be_bytes()[..], 2, "12.30"),
            (&[0xfb], 2, "-0.05"),
            (&[0], 2, "0.00"),
            (&[], 0, "0"),
            (&[12], 0, "12"),
            (&[0x80], 1, "-12.8"),
            (&[12], -2, "1200"),
            (&[0xff; 40], 3, "-0.001"),
            (&[0x7f; 17], 4, "4338533456209235813380876563459469839.5519"),
        ] {
            assert_eq!(text(unscaled, scale).unwrap(), expected, "{unscaled:?} {scale}");
        }
        assert!(text(&[1], 1 << 40).is_err());
        assert!(text(&[1; 2000], 0).is_err());
    }
}
