//! The zigzag varints inside records. A 32-bit number takes at most 5 bytes, and a 64-bit number at most 10. A varint
//! with more bits than its type has is refused.

use super::fault::RecordFault;

/// Reads a varint of at most 32 bits. `next` returns the next byte.
#[inline]
pub(super) fn read_i32(mut next: impl FnMut() -> Result<u8, RecordFault>) -> Result<i32, RecordFault> {
    let first = next()?;
    if first < 0x80 {
        return Ok(unzigzag32(u32::from(first)));
    }
    let mut value = u32::from(first & 0x7f);
    for shift in [7, 14, 21, 28] {
        let byte = next()?;
        if shift == 28 && byte > 0x0f {
            return Err(RecordFault::WideNumber);
        }
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(unzigzag32(value));
        }
    }
    Err(RecordFault::WideNumber)
}

/// Reads a varint of at most 64 bits. `next` returns the next byte.
#[inline]
pub(super) fn read_i64(mut next: impl FnMut() -> Result<u8, RecordFault>) -> Result<i64, RecordFault> {
    let mut value = 0u64;
    for shift in (0..64).step_by(7) {
        let byte = next()?;
        if shift == 63 && byte > 0x01 {
            return Err(RecordFault::WideNumber);
        }
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
        }
    }
    Err(RecordFault::WideNumber)
}

/// Appends `value`. 32-bit and 64-bit values have the same encoding.
pub(super) fn put(out: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)) as u64;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn unzigzag32(value: u32) -> i32 {
    (value >> 1) as i32 ^ -((value & 1) as i32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn from(mut bytes: &[u8]) -> impl FnMut() -> Result<u8, RecordFault> {
        move || {
            let (&first, rest) = bytes.split_first().ok_or(RecordFault::End)?;
            bytes = rest;
            Ok(first)
        }
    }

    proptest! {
        #[test]
        fn varints_round_trip(value: i64, small: i32) {
            let mut out = Vec::new();
            put(&mut out, value);
            prop_assert_eq!(read_i64(from(&out)), Ok(value));
            out.clear();
            put(&mut out, i64::from(small));
            prop_assert_eq!(read_i32(from(&out)), Ok(small));
            prop_assert_eq!(read_i32(from(&out[..out.len() - 1])), Err(RecordFault::End));
        }
    }

    #[test]
    fn limits_of_both_widths() {
        for value in [i64::MIN, i64::MAX, 0, -1] {
            let mut out = Vec::new();
            put(&mut out, value);
            assert_eq!(read_i64(from(&out)), Ok(value));
        }
        assert_eq!(read_i32(from(&[0xff, 0xff, 0xff, 0xff, 0x0f])), Ok(i32::MIN));
        assert_eq!(
            read_i32(from(&[0xff, 0xff, 0xff, 0xff, 0x1f])),
            Err(RecordFault::WideNumber)
        );
        assert_eq!(
            read_i32(from(&[0x80, 0x80, 0x80, 0x80, 0x80, 0])),
            Err(RecordFault::WideNumber)
        );
        let mut ten = [0xff; 10];
        ten[9] = 0x01;
        assert_eq!(read_i64(from(&ten)), Ok(i64::MIN));
        ten[9] = 0x02;
        assert_eq!(read_i64(from(&ten)), Err(RecordFault::WideNumber));
        assert_eq!(read_i64(from(&[0x80; 10])), Err(RecordFault::WideNumber));
    }
}
