//! Batches from which compaction has removed records.

use super::*;

fn records(batch: &[u8]) -> Vec<String> {
    let mut reader = RecordReader::new(batch, 1 << 20).unwrap();
    let mut all = Vec::new();
    while let Some(record) = reader.next().unwrap() {
        all.push(format!("{record:?}"));
    }
    all
}

#[test]
fn records_that_stay_are_unchanged_in_every_codec() {
    for codec in CODECS {
        let batch = compressed(&three(BatchBuilder::new().producer(7, 1, 5)), codec, SnappyForm::Raw);
        assert_eq!(filter_batch(&batch, 99, |_| false).unwrap(), None);
        for offset in 0..3 {
            let kept = filter_batch(&batch, 99, |record| record.offset == Offset(offset))
                .unwrap()
                .unwrap();
            assert_eq!(records(&kept), [records(&batch).remove(offset as usize)]);
            let header = BatchHeader::parse(&kept).unwrap();
            assert_eq!((header.compression(), header.crc), (Some(codec), batch_crc(&kept)));
            assert_eq!(
                (header.last_offset_delta, header.producer_id, header.base_sequence),
                (2, 7, 5)
            );
            // The second record is a tombstone. A later compaction pass does not change the batch's delete horizon.
            assert_eq!(header.delete_horizon(), (offset == 1).then_some(99));
            assert_eq!(filter_batch(&kept, 200, |_| true).unwrap(), Some(kept));
        }
    }
}

#[test]
fn no_timestamp_keeps_a_record_from_being_removed() {
    for timestamp in [i64::MIN, i64::MAX] {
        let mut builder = BatchBuilder::new();
        let tombstone = NewRecord {
            timestamp,
            ..NewRecord::default()
        };
        (0..2).for_each(|_| builder.push(tombstone).unwrap());
        let batch = builder.build().unwrap();
        let kept = filter_batch(&batch, 99, |record| record.offset == Offset(1))
            .unwrap()
            .unwrap();
        assert_eq!(records(&kept), records(&batch)[1..]);
    }
}

#[test]
fn a_delete_horizon_never_makes_a_batch_too_large_to_read() {
    let limit = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES as usize;
    let mut builder = BatchBuilder::new();
    for value in [None, Some(&vec![0; limit - 20][..])] {
        builder
            .push(NewRecord {
                value,
                ..NewRecord::default()
            })
            .unwrap();
    }
    let batch = builder.build().unwrap();
    assert_eq!(batch.len(), HEADER_LEN + limit);
    let kept = filter_batch(&batch, 1 << 40, |_| true).unwrap().unwrap();
    assert_eq!(kept.len(), batch.len());
}
