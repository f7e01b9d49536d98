//! Batches that are stored after a repair.

use super::*;
use differential::batch::Batch;

/// The offset deltas from 64 on take two bytes, so the records of this batch grow when they are renumbered.
fn correct() -> Batch {
    Batch::of(1000, &["value"; 70]).from_producer(7, 1, 40)
}

fn unnumbered() -> Batch {
    correct().with(|batch| {
        batch
            .records
            .iter_mut()
            .for_each(|record| record.offset_delta = Some(0))
    })
}

fn stored(batch: &Batch) -> Result<Bytes, RecordBatchError> {
    validate_or_repair(&batch.encode().unwrap(), &BatchLimits::default()).map(|(bytes, _)| bytes)
}

#[test]
fn records_with_wrong_offset_deltas_are_numbered_in_their_order() {
    let expected = correct().encode().unwrap();
    assert_eq!(stored(&unnumbered()).unwrap(), expected);
    for delta in [-7, 0, 2, 70, i32::MAX, i32::MIN] {
        let batch = correct().with(|batch| batch.records[1].offset_delta = Some(delta));
        assert_eq!(stored(&batch).unwrap(), expected, "{delta}");
    }
}

#[test]
fn the_delete_horizon_of_a_producer_is_cleared() {
    let horizon = |batch: &mut Batch| batch.attributes = 64;
    assert_eq!(
        stored(&unnumbered().with(horizon)).unwrap(),
        correct().encode().unwrap()
    );
    let gzip = correct().codec(Codec::Gzip);
    assert_eq!(stored(&gzip.clone().with(horizon)).unwrap(), gzip.encode().unwrap());
}

#[test]
fn a_repair_hides_no_other_fault() {
    let changes: [fn(&mut Batch); 7] = [
        |batch| batch.codec = Codec::Gzip,
        |batch| batch.crc_lie = 1,
        |batch| (batch.attributes, batch.crc_lie) = (64, 1),
        |batch| batch.attributes = 64 | 32,
        |batch| batch.plain_tail = vec![0],
        |batch| batch.records[5].length_lie = 1,
        |batch| batch.records[69].length_lie = 1,
    ];
    for (index, change) in changes.into_iter().enumerate() {
        assert!(stored(&unnumbered().with(change)).is_err(), "{index}");
    }
}

#[test]
fn a_repaired_batch_stays_within_the_limit() {
    let sent = unnumbered().encode().unwrap();
    let limits = BatchLimits {
        max_batch_bytes: sent.len(),
        ..BatchLimits::default()
    };
    let error = validate_or_repair(&sent, &limits).unwrap_err();
    assert!(matches!(error, RecordBatchError::TooLarge { .. }), "{error}");
}

#[test]
fn a_valid_batch_is_not_copied() {
    let sent = correct().encode().unwrap();
    let (bytes, _) = validate_or_repair(&sent, &BatchLimits::default()).unwrap();
    assert_eq!(bytes.as_ptr(), sent.as_ptr());
}
