//! Stored batches: stamped, read, searched by time, and built from documents.

use super::*;
use proptest::prelude::*;
use std::assert_matches;

type Owned = (
    i64,
    i64,
    Option<Vec<u8>>,
    Option<Vec<u8>>,
    Vec<(Vec<u8>, Option<Vec<u8>>)>,
);

pub(super) fn read_all(batch: &[u8]) -> Vec<Owned> {
    let mut reader = RecordReader::new(batch, 64 << 20).unwrap();
    let mut out = Vec::new();
    while let Some(record) = reader.next().unwrap() {
        let headers = record
            .headers
            .map(|header| (header.key.to_vec(), header.value.map(<[u8]>::to_vec)));
        out.push((
            record.offset.0,
            record.timestamp,
            record.key.map(<[u8]>::to_vec),
            record.value.map(<[u8]>::to_vec),
            headers.collect(),
        ));
    }
    out
}

/// The batch as it is stored at `offset`.
fn stamped(batch: &Bytes, offset: i64) -> Vec<u8> {
    let mut batch = batch.to_vec();
    batch[..8].copy_from_slice(&offset.to_be_bytes());
    batch[12..16].copy_from_slice(&9i32.to_be_bytes());
    batch
}

#[test]
fn a_new_offset_and_epoch_need_no_new_crc() {
    let batch = three(BatchBuilder::new());
    let whole = stamped(&batch, 1 << 40);
    let header = BatchHeader::parse(&whole).unwrap();
    assert_eq!(
        (header.base_offset, header.leader_epoch, header.batch_len()),
        (Offset(1 << 40), 9, batch.len() as i64)
    );
    assert_eq!(batch_crc(&whole), header.crc);
}

#[test]
fn consecutive_batches_are_split_up_to_the_first_error() {
    let a = three(BatchBuilder::new());
    let b = three(BatchBuilder::new().producer(7, 1, 40));
    let split = |bytes: Vec<u8>| split_batches(bytes.into()).collect::<Vec<_>>();
    let parts = split([&a[..], &b].concat());
    assert_eq!(parts.len(), 2);
    for (part, batch) in parts.into_iter().zip([&a, &b]) {
        assert_eq!(part, Ok((BatchHeader::parse(batch).unwrap(), batch.clone())));
    }
    for cut in 1..b.len() {
        let parts = split([&a[..], &b[..cut]].concat());
        assert!(parts.len() == 2 && parts[0].is_ok());
        assert_eq!(parts[1], Err(HeaderError::Short(cut)));
    }
}

#[test]
fn records_come_back_with_doubled_and_null_headers() {
    for codec in CODECS {
        let batch = stamped(&packed(codec), 100);
        let records = read_all(&batch);
        let doubled = "h\u{e9}".as_bytes().to_vec();
        assert_eq!(
            records,
            [
                (100, 1000, Some(b"c-17".to_vec()), Some(b"120.00".to_vec()), vec![]),
                (
                    101,
                    3000,
                    Some(b"c-42".to_vec()),
                    None,
                    vec![(doubled.clone(), Some(b"1".to_vec())), (doubled, Some(b"2".to_vec()))]
                ),
                (102, 2000, None, Some(vec![]), vec![(b"n".to_vec(), None)]),
            ]
        );
    }
}

#[test]
fn append_time_overrides_every_record() {
    let batch = packed(Compression::Lz4);
    let restamped = restamp_time(&batch, TimestampType::LogAppendTime, 777).unwrap();
    assert_eq!(restamped.rest.as_ptr(), batch[HEADER_LEN..].as_ptr());
    let batch = restamped.to_bytes();
    let validated = validate(&batch, &BatchLimits::default()).unwrap();
    assert_eq!(validated.header.timestamp_type(), TimestampType::LogAppendTime);
    assert_eq!(
        (validated.max_timestamp, validated.compression),
        (777, Compression::Lz4)
    );
    assert!(read_all(&batch).iter().all(|record| record.1 == 777));
    let back = restamp_time(&batch, TimestampType::CreateTime, 3000)
        .unwrap()
        .to_bytes();
    assert_eq!(back, packed(Compression::Lz4));
}

#[test]
fn first_record_at_or_after_a_time() {
    let mut builder = BatchBuilder::new();
    for timestamp in [2, 6, 4, 8, 8] {
        builder
            .push(NewRecord {
                timestamp,
                ..NewRecord::default()
            })
            .unwrap();
    }
    let batch = stamped(&builder.build().unwrap(), 50);
    let found: Vec<_> = (1..=9)
        .map(|time| find_by_timestamp(&batch, Offset(0), time, 0).unwrap())
        .collect();
    let two = Some((Offset(50), 2));
    let six = Some((Offset(51), 6));
    let eight = Some((Offset(53), 8));
    assert_eq!(found, [two, two, six, six, six, six, eight, eight, None]);
    assert_eq!(
        find_by_timestamp(&batch, Offset(52), 2, 0).unwrap(),
        Some((Offset(52), 4))
    );
    let appended = restamp_time(&batch.into(), TimestampType::LogAppendTime, 7)
        .unwrap()
        .to_bytes();
    assert_eq!(
        find_by_timestamp(&appended, Offset(0), 7, 0).unwrap(),
        Some((Offset(50), 7))
    );
    assert_eq!(
        find_by_timestamp(&appended, Offset(52), 7, 0).unwrap(),
        Some((Offset(52), 7))
    );
    assert_eq!(find_by_timestamp(&appended, Offset(55), 7, 0).unwrap(), None);
    assert_eq!(find_by_timestamp(&appended, Offset(0), 8, 0).unwrap(), None);
}

#[test]
fn documents_have_no_key_and_the_append_time() {
    let values: [&[u8]; 2] = [br#"{"customer":"c-42","total":19.99}"#, b"1"];
    let mut builder = BatchBuilder::new()
        .append_time(1_790_000_000_123)
        .attributes(BatchHeader::DOCUMENTS);
    for value in values {
        let value = Some(value);
        builder
            .push(NewRecord {
                value,
                ..NewRecord::default()
            })
            .unwrap();
    }
    let batch = builder.build().unwrap();
    let header = BatchHeader::parse(&batch).unwrap();
    assert!(header.is_documents());
    assert_eq!(header.timestamp_type(), TimestampType::LogAppendTime);
    let expected: Vec<Owned> = (0..)
        .zip(values)
        .map(|(n, value)| (n, 1_790_000_000_123, None, Some(value.to_vec()), vec![]))
        .collect();
    assert_eq!(read_all(&batch), expected);
    // Only the store may set the documents bit, so validation refuses it from clients.
    assert_eq!(refusal(&batch), RecordBatchError::Reserved(14));
    assert_matches!(BatchBuilder::new().build(), Err(BuildError::Empty));
}

#[test]
fn a_reader_of_broken_bytes_ends() {
    let batch = three(BatchBuilder::new());
    for len in HEADER_LEN..batch.len() {
        let mut reader = RecordReader::new(&batch[..len], 1 << 20).unwrap();
        let mut errors = 0;
        while let Ok(Some(_)) | Err(_) = reader.next().map_err(|_| errors += 1) {}
        assert!(errors > 0, "{len}");
    }
}

proptest! {
    #[test]
    fn what_was_built_is_accepted_and_read(
        records in prop::collection::vec(
            (
                0..i64::MAX / 2,
                prop::option::of(prop::collection::vec(any::<u8>(), 0..40)),
                prop::option::of(prop::collection::vec(any::<u8>(), 0..300)),
                prop::collection::vec((".{0,8}", prop::option::of(prop::collection::vec(any::<u8>(), 0..9))), 0..4),
            ),
            1..60,
        ),
        codec in 0..5usize,
        xerial: bool,
    ) {
        let form = if xerial { SnappyForm::Xerial } else { SnappyForm::Raw };
        let mut builder = BatchBuilder::new();
        for (timestamp, key, value, headers) in &records {
            let headers: Vec<_> = headers.iter().map(|(key, value)| (key.as_str(), value.as_deref())).collect();
            builder.push(NewRecord { timestamp: *timestamp, key: key.as_deref(), value: value.as_deref(),
                headers: &headers }).unwrap();
        }
        let batch = compressed(&builder.build().unwrap(), CODECS[codec], form);
        let validated = validate(&batch, &BatchLimits::default()).unwrap();
        prop_assert_eq!(validated.max_timestamp, records.iter().map(|record| record.0).max().unwrap());
        let read = read_all(&batch);
        prop_assert_eq!(read.len(), records.len());
        for (n, (read, sent)) in read.into_iter().zip(records).enumerate() {
            let headers = sent.3.into_iter().map(|(key, value)| (key.into_bytes(), value)).collect();
            prop_assert_eq!(read, (n as i64, sent.0, sent.1, sent.2, headers));
        }
    }

    /// No input causes a panic, and every accepted batch can be read to the end with the right number of records.
    #[test]
    fn accepted_is_readable(
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in any::<prop::sample::Index>(),
        codec in 0..5usize,
    ) {
        let mut batch = packed(CODECS[codec]).to_vec();
        for (at, byte) in edits {
            let at = 21 + at.index(batch.len() - 21);
            batch[at] = byte;
        }
        batch.truncate(HEADER_LEN + cut.index(batch.len() - HEADER_LEN + 1));
        seal(&mut batch);
        let limits = BatchLimits { max_decompressed_bytes: 1 << 20, ..BatchLimits::default() };
        if let Ok(validated) = validate(&batch, &limits) {
            prop_assert_eq!(read_all(&batch).len(), validated.header.record_count as usize);
        }
    }
}
