mod accept;
mod codecs;
mod filtered;
mod golden;
mod oracle;
mod recompressed;
mod refuse;
mod repaired;
mod stored;

use super::*;
use bytes::Bytes;
use differential::batch::Codec;

pub(super) const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

/// The two snappy framings that clients write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum SnappyForm {
    Raw,
    Xerial,
}

/// Returns a copy of `batch` with compressed records.
pub(super) fn compressed(batch: &[u8], codec: Compression, form: SnappyForm) -> Bytes {
    let codec = match codec {
        Compression::None => Codec::None,
        Compression::Gzip => Codec::Gzip,
        Compression::Snappy if form == SnappyForm::Raw => Codec::SnappyRaw,
        Compression::Snappy => Codec::SnappyFramed,
        Compression::Lz4 => Codec::Lz4,
        Compression::Zstd => Codec::Zstd,
    };
    codec.compress_batch(batch).unwrap()
}

/// Returns the batch of [`three`], compressed with `codec`.
pub(super) fn packed(codec: Compression) -> Bytes {
    compressed(&three(BatchBuilder::new()), codec, SnappyForm::Raw)
}

/// Builds a batch of three records. The first has a key and a value. The second has a null value and two headers with
/// the same key. The third has a null key and a null header value.
pub(super) fn three(builder: BatchBuilder) -> Bytes {
    let mut builder = builder;
    let doubled: [(&str, Option<&[u8]>); 2] = [("h\u{e9}", Some(b"1")), ("h\u{e9}", Some(b"2"))];
    for record in [
        NewRecord {
            timestamp: 1000,
            key: Some(b"c-17"),
            value: Some(b"120.00"),
            headers: &[],
        },
        NewRecord {
            timestamp: 3000,
            key: Some(b"c-42"),
            value: None,
            headers: &doubled,
        },
        NewRecord {
            timestamp: 2000,
            key: None,
            value: Some(b""),
            headers: &[("n", None)],
        },
    ] {
        builder.push(record).unwrap();
    }
    builder.build().unwrap()
}

/// Returns `batch` with its records replaced, and with a correct length and CRC.
pub(super) fn with_records(batch: &[u8], records: &[u8]) -> Vec<u8> {
    let mut out = batch[..HEADER_LEN].to_vec();
    out.extend_from_slice(records);
    seal(&mut out);
    out
}

/// Updates length and CRC.
pub(super) fn seal(batch: &mut [u8]) {
    let length = (batch.len() - 12) as i32;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = batch_crc(batch);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
}

pub(super) fn refusal(batch: &[u8]) -> RecordBatchError {
    validate(batch, &BatchLimits::default()).expect_err("refused")
}
