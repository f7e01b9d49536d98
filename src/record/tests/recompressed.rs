//! Conversions between codecs.

use super::*;
use std::io::Write;

fn job(batch: &[u8], target: Encoding, max_batch_bytes: usize) -> Recompression {
    let valid = validate(batch, &BatchLimits::default()).unwrap();
    Recompression {
        header: valid.header,
        records_bytes: valid.records_bytes,
        target,
        max_batch_bytes,
    }
}

fn of_value(value: &[u8]) -> Bytes {
    let mut builder = BatchBuilder::new().producer(7, 1, 40);
    let value = Some(value);
    builder
        .push(NewRecord {
            value,
            ..NewRecord::default()
        })
        .unwrap();
    builder.build().unwrap()
}

/// Bytes that no codec can shrink.
fn noise(len: u64) -> Vec<u8> {
    (0..len)
        .map(|n| twox_hash::XxHash32::oneshot(0, &n.to_le_bytes()) as u8)
        .collect()
}

#[test]
fn a_round_trip_through_any_two_codecs_restores_every_byte() {
    for plain in [three(BatchBuilder::new().producer(7, 1, 40)), of_value(&noise(200_000))] {
        for (from, to) in CODECS.into_iter().flat_map(|from| CODECS.map(|to| (from, to))) {
            let sent = compressed(&plain, from, SnappyForm::Raw);
            let (header, stored) = job(&sent, to.into(), usize::MAX).run(&sent, || true).unwrap();
            assert_eq!(header.compression(), Some(to));
            let back = job(&stored, Compression::None.into(), usize::MAX);
            assert_eq!(back.header, header);
            assert_eq!(back.run(&stored, || true).unwrap().1, plain, "{from:?} to {to:?}");
        }
    }
}

#[test]
fn the_limit_applies_to_the_exact_size_of_the_result() {
    let sent = of_value(&noise(100_000));
    for codec in CODECS {
        let convert = |limit| {
            job(&sent, codec.into(), limit)
                .run(&sent, || true)
                .map(|(_, bytes)| bytes.len())
        };
        let len = convert(usize::MAX).unwrap();
        assert_eq!(convert(len), Ok(len));
        for limit in [len - 1, len / 2, HEADER_LEN, 0] {
            assert_eq!(convert(limit), Err(RecordBatchError::Grown(limit)), "{codec:?}");
        }
    }
}

#[test]
fn zstd_takes_no_more_memory_than_is_reserved() {
    for level in (-1..=22).chain([-131_072]) {
        for len in [1, 20_000, 131_073, 1 << 20, (4 << 20) + 1, 128 << 20] {
            let encoding = Encoding {
                codec: Compression::Zstd,
                level: Some(level),
            };
            let mut context = zstd::zstd_safe::CCtx::create();
            // The first byte makes zstd allocate everything.
            encoding
                .zstd_encoder(&mut context, len, Vec::new())
                .unwrap()
                .write_all(b"x")
                .unwrap();
            let used = context.sizeof();
            assert!(used > len.min(1 << 19), "level {level}, {len} bytes: {used}");
            assert!(
                used <= encoding.encoder_bytes(len),
                "level {level}, {len} bytes: {used}"
            );
        }
    }
}

#[test]
fn a_cancelled_conversion_stops_before_its_end() {
    let sent = of_value(&noise(100_000));
    let reads = std::cell::Cell::new(0);
    let is_wanted = || reads.replace(reads.get() + 1) < 2;
    assert!(
        job(&sent, Compression::Zstd.into(), usize::MAX)
            .run(&sent, is_wanted)
            .is_err()
    );
    assert_eq!(reads.get(), 3);
}
