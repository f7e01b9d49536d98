//! Fuzzes batch validation with three forms of the input:
//!
//! - the raw batch;
//! - the batch with a correct length and CRC, so that mutations get past these checks;
//! - its records compressed with each codec, which must give the same result as uncompressed.
//!
//! Each form is also validated as a migrated batch.

use bytes::Bytes;
use kafka_protocol::records::RecordBatchDecoder;
use record::Offset;
use record::{
    BatchHeader, BatchLimits, Compression, HEADER_LEN, RecordBatchError, RecordReader, TimestampType, batch_crc,
    find_by_timestamp, restamp_time, split_batches, validate, validate_migrated, validate_or_repair,
};
use std::io::Write;

const CAP: u64 = 4 << 20;

fn limits() -> BatchLimits {
    BatchLimits {
        max_batch_bytes: usize::MAX,
        max_decompressed_bytes: CAP,
        needs_keys: false,
    }
}

pub(crate) fn run(data: &[u8]) {
    let _ = judge(data);
    // Reading an invalid batch must be safe, too: a bit on disk may have flipped.
    read(data, CAP);
    let Some(sealed) = seal(data, None) else { return };
    judge_migrated(data);
    if let Ok((repaired, _)) = validate_or_repair(&Bytes::copy_from_slice(&sealed), &limits()) {
        judge(&repaired).expect("a repaired batch is valid");
    }
    let plain = judge(&sealed);
    let header = BatchHeader::parse(&sealed).expect("sealed");
    if header.compression() == Some(Compression::None) {
        let codec = codec_for(data);
        let packed = seal(data, Some(codec)).expect("sealed");
        let packed = judge(&packed);
        match (&plain, &packed) {
            (Ok(plain), Ok(packed)) => assert_eq!(plain, packed),
            (Err(_), Err(_)) => {}
            (plain, packed) => panic!("uncompressed {plain:?}, codec {codec} {packed:?}"),
        }
    }
}

/// The CRC is always recomputed, so one of its bytes can choose the codec.
fn codec_for(data: &[u8]) -> i16 {
    i16::from(data[20] & 3) + 1
}

/// Validates batches as `POST /move` does. `data` has at least a header.
fn judge_migrated(data: &[u8]) {
    for (_, batch) in split_batches(Bytes::copy_from_slice(data)).flatten() {
        let _ = validate_migrated(&batch);
    }
    // A migrated batch has leader epoch 0, and producer id -1.
    let mut data = data.to_vec();
    data[12..16].fill(0);
    data[43..51].fill(0xff);
    let sealed = seal(&data, None).expect("sealed");
    let is_valid = validate_migrated(&sealed).is_ok();
    let header = BatchHeader::parse(&sealed).expect("sealed");
    // A migration accepts compressed records that are too large to read within this target's budget.
    if header.compression() != Some(Compression::None) {
        return;
    }
    let packed = seal(&data, Some(codec_for(&data))).expect("sealed");
    assert_eq!(validate_migrated(&packed).is_ok(), is_valid);
    if is_valid {
        let mut reader = RecordReader::new(&packed, CAP).expect("readable");
        let mut offsets = Vec::new();
        while let Some(record) = reader.next().expect("readable") {
            offsets.push(record.offset.0);
        }
        assert_eq!(offsets.len(), header.record_count as usize);
        assert!(offsets.is_sorted_by(|one, next| one < next), "{offsets:?}");
    }
}

/// Validates a batch. An accepted batch must be readable to the end. Returns its largest timestamp.
fn judge(sent: &[u8]) -> Result<i64, RecordBatchError> {
    let validated = validate(sent, &limits())?;
    let batch = Bytes::copy_from_slice(&sent[..validated.len]);
    let header = validated.header;
    assert_eq!(read(&batch, CAP), Some(header.record_count));
    let found = find_by_timestamp(&batch, Offset(0), header.max_timestamp, CAP).expect("readable");
    if validated.max_timestamp == header.max_timestamp {
        assert!(found.is_some_and(|(_, timestamp)| timestamp == header.max_timestamp));
    }
    let restamped = restamp_time(&batch, TimestampType::CreateTime, validated.max_timestamp).expect("a header");
    let again = validate(&restamped.to_bytes(), &limits()).expect("accepted again");
    if header.timestamp_type() == TimestampType::CreateTime {
        assert_eq!(
            (again.max_timestamp, again.header.max_timestamp),
            (validated.max_timestamp, validated.max_timestamp)
        );
    }
    // The decoder of another client. It adds sequence and index without an overflow check.
    if header.base_sequence.checked_add(header.record_count).is_some() {
        let decoded =
            RecordBatchDecoder::decode(&mut with_big_endian_versions(&batch, &header)).expect("readable elsewhere");
        assert_eq!(decoded.records.len(), header.record_count as usize);
    }
    Ok(validated.max_timestamp)
}

/// Like Kafka, the broker accepts little-endian versions in xerial's snappy header. The other decoder does not.
fn with_big_endian_versions(batch: &Bytes, header: &BatchHeader) -> Bytes {
    const MAGIC: &[u8] = b"\x82SNAPPY\0";
    if header.compression() != Some(Compression::Snappy) || !batch[HEADER_LEN..].starts_with(MAGIC) {
        return batch.clone();
    }
    let mut batch = batch.to_vec();
    for version in batch[HEADER_LEN + MAGIC.len()..].chunks_mut(4).take(2) {
        if version == 1u32.to_le_bytes() {
            version.reverse();
        }
    }
    seal(&batch, None).expect("sealed").into()
}

/// Number of readable records; `None` if any is not readable.
fn read(batch: &[u8], cap: u64) -> Option<i32> {
    let mut reader = RecordReader::new(batch, cap).ok()?;
    let mut count = 0;
    while let Some(record) = reader.next().ok()? {
        assert!(record.headers.len() == record.headers.count());
        count += 1;
    }
    Some(count)
}

/// Turns `data` into a batch with correct magic, base offset, length and CRC. If a codec is given, compresses the
/// records.
fn seal(data: &[u8], codec: Option<i16>) -> Option<Vec<u8>> {
    let (head, records) = data.split_at_checked(HEADER_LEN)?;
    let mut out = head.to_vec();
    out[..8].fill(0);
    out[16] = 2;
    match codec {
        None => out.extend_from_slice(records),
        Some(codec) => {
            out[22] = out[22] & !7 | codec as u8;
            out.extend_from_slice(&pack(codec, records));
        }
    }
    let length = (out.len() - 12) as i32;
    out[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = batch_crc(&out);
    out[17..21].copy_from_slice(&crc.to_be_bytes());
    Some(out)
}

fn pack(codec: i16, records: &[u8]) -> Vec<u8> {
    match codec {
        1 => {
            let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            out.write_all(records).expect("memory");
            out.finish().expect("memory")
        }
        2 => snap::raw::Encoder::new().compress_vec(records).expect("small enough"),
        3 => {
            let mut out = lz4_flex::frame::FrameEncoder::new(Vec::new());
            out.write_all(records).expect("memory");
            out.finish().expect("memory")
        }
        _ => zstd::encode_all(records, 1).expect("memory"),
    }
}
