//! Damaged and forged bytes.

use super::*;
use crate::fs::MemoryFs;
use proptest::prelude::*;

#[test]
fn a_flipped_bit_is_not_served() {
    let files = MemoryFs::new(3);
    let dir = Path::new("/wal");
    let wal = Wal::open(files.for_process(), dir, small()).unwrap();
    let group = wal.group(RangeId(1));
    append(&group, (0..5).map(|n| entry(1, n, 1000)).collect()).unwrap();
    group.applied(5);
    let name = files.list(dir).unwrap().into_iter().map(|e| e.name).min().unwrap();
    files.flip_bit(&dir.join(&name), (4096 + 1500) * 8).unwrap();
    let error = group.read(0, 5, usize::MAX).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(error.to_string().contains(&name), "{error}");
}

/// Regression test: segments with bad records counted as unneeded before it was known whether entries were missing.
#[test]
fn a_damaged_log_keeps_its_files_on_a_full_disk() {
    let files = MemoryFs::new(4);
    let dir = Path::new("/wal");
    let wal = Wal::open(files.for_process(), dir, small()).unwrap();
    append(&wal.group(RangeId(1)), (0..60).map(|n| entry(1, n, 5000)).collect()).unwrap();
    drop(wal);
    files.create(&dir.join("99999999.wal")).unwrap();
    let names = || files.list(dir).unwrap().into_iter().map(|e| e.name).collect::<Vec<_>>();
    let before = names();
    files.flip_bit(&dir.join(&before[0]), (4096 + 1500) * 8).unwrap();
    files.set_capacity(files.used());
    let config = WalConfig {
        headroom: 1 << 20,
        ..small()
    };
    let refused = Wal::open(files.for_process(), dir, config);
    assert!(matches!(refused, Err(OpenError::Corrupt(_))));
    assert_eq!(names(), before);
}

/// A record as an attacker who knows the source code could forge it: it has no body, and claims that everything before
/// it is durable.
fn forged_record(seq: u64) -> [u8; 40] {
    let mut head = [0; 40];
    head[..4].copy_from_slice(&0x5EED_0A17_u32.to_le_bytes());
    head[16..24].copy_from_slice(&seq.to_le_bytes());
    head[28..32].copy_from_slice(&u32::MAX.to_le_bytes());
    head[36] = 1;
    let sum = format::crc([&head[8..]]);
    head[4..8].copy_from_slice(&sum.to_le_bytes());
    head
}

#[test]
fn a_payload_cannot_look_like_a_record_to_recovery() {
    // The forged record is repeated at every alignment, because a client does not know where its bytes land in the
    // file.
    let forged: Vec<u8> = (0..700).flat_map(|_| [&forged_record(1)[..], &[0]].concat()).collect();
    let payload = Payload::new(Bytes::new(), [Bytes::from(forged)]);
    for seed in 0..40 {
        let files = MemoryFs::new(seed);
        let open = || Wal::open(files.for_process(), Path::new("/wal"), small());
        let wal = open().unwrap();
        append(&wal.group(RangeId(1)), vec![entry(1, 0, 10)]).unwrap();
        files.power_off_at_sync(0);
        let torn = Entry {
            id: id(1, 1),
            body: Body::Normal(payload.clone()),
        };
        append(&wal.group(RangeId(1)), vec![torn]).unwrap_err();
        drop(wal);
        files.crash();
        let wal = open().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(all(&wal.group(RangeId(1)))[0], entry(1, 0, 10));
    }
}

#[test]
fn decoding_never_panics_on_any_bytes() {
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig::with_cases(2000));
    runner
        .run(&prop::collection::vec(any::<u8>(), 0..200), |bytes| {
            let _ = format::RecordHeader::decode(&bytes, format::Salt::of(7));
            let _ = format::RecordHeader::read(&bytes);
            let _ = GroupLogState::decode(&bytes);
            let _ = format::decode_entry(&Bytes::from(bytes.clone()));
            let _ = format::SegmentHeader::decode(&bytes);
            Ok(())
        })
        .unwrap();
}

/// A log of several segments whose process was killed, and the name of its newest file.
fn killed(seed: u64) -> (MemoryFs, std::path::PathBuf) {
    let files = MemoryFs::new(seed);
    let copy = MemoryFs::new(seed);
    let dir = Path::new("/wal");
    let wal = Wal::open(files.for_process(), dir, without_spares()).unwrap();
    for index in 0..30 {
        append(&wal.group(RangeId(1)), vec![entry(1, index, 2000)]).unwrap();
    }
    let entries = files.list(dir).unwrap().into_iter().filter(|entry| !entry.is_dir);
    let mut paths: Vec<_> = entries.map(|entry| dir.join(entry.name)).collect();
    paths.sort();
    copy.create_dir(dir).unwrap();
    for path in paths.iter().chain([&Anchor::path(dir)]) {
        fs::replace(&copy, path, &fs::read(&files, path, u64::MAX).unwrap()).unwrap();
    }
    (copy, paths.pop().unwrap())
}

#[test]
fn a_log_that_lost_its_end_is_damaged_and_not_shorter() {
    let dir = Path::new("/wal");
    let end = |files: &MemoryFs| u64::from(Anchor::open(files, dir).unwrap().unwrap().point().offset);
    type Fault<'a> = &'a dyn Fn(&MemoryFs, &Path);
    let faults: [Fault<'_>; 7] = [
        &|files, newest| files.remove(newest).unwrap(),
        &|files, newest| files.open(newest).unwrap().set_len(end(files) - 1).unwrap(),
        &|files, newest| files.flip_bit(newest, (end(files) - 1) * 8).unwrap(),
        &|files, newest| files.open(newest).unwrap().write_all_at(&[0; 60 << 10], 4096).unwrap(),
        &|files, newest| fs::replace(files, newest, &fs::read(&killed(2).0, newest, u64::MAX).unwrap()).unwrap(),
        &|files, _| files.remove_dir(dir).unwrap(),
        &|files, _| files.remove(&Anchor::path(dir)).unwrap(),
    ];
    let open = |files: &MemoryFs| Wal::open(files.for_process(), dir, without_spares());
    assert_eq!(all(&open(&killed(1).0).unwrap().group(RangeId(1))).len(), 30);
    for (number, fault) in faults.into_iter().enumerate() {
        let (files, newest) = killed(1);
        fault(&files, &newest);
        assert!(matches!(open(&files), Err(OpenError::Corrupt(_))), "fault {number}");
    }
}

#[test]
fn an_operator_can_give_up_a_damaged_last_write() {
    let (files, newest) = killed(1);
    let dir = Path::new("/wal");
    let end = Anchor::open(&files, dir).unwrap().unwrap().point().offset;
    files.flip_bit(&newest, (u64::from(end) - 1) * 8).unwrap();
    reset_anchor(&files, dir).unwrap();
    let wal = Wal::open(Arc::new(files), dir, without_spares()).unwrap();
    assert_eq!(all(&wal.group(RangeId(1))).len(), 29);
}

#[test]
fn an_open_log_notices_damage_to_its_files_and_restores_its_anchor() {
    let files = MemoryFs::new(3);
    let dir = Path::new("/wal");
    let wal = Wal::open(files.for_process(), dir, without_spares()).unwrap();
    append(&wal.group(RangeId(1)), (2..90).map(|n| entry(1, n, 1000)).collect()).unwrap();
    let damaged = || {
        wal.segments()
            .into_iter()
            .filter(|seq| wal.verify_segment(*seq).is_err())
            .count()
    };
    assert!(wal.segments().len() > 1 && damaged() == 0);
    for segment in files.list(dir).unwrap().into_iter().filter(|entry| !entry.is_dir) {
        for byte in [9, 4096 + 10] {
            files.flip_bit(&dir.join(&segment.name), byte * 8).unwrap();
            assert_eq!(damaged(), 1, "{} at {byte}", segment.name);
            files.flip_bit(&dir.join(&segment.name), byte * 8).unwrap();
        }
    }
    files.remove(Path::new("/wal.anchor")).unwrap();
    // `restore_anchor` does nothing until the writer has finished its last write.
    while files.open(Path::new("/wal.anchor")).is_err() {
        wal.restore_anchor().unwrap();
    }
    files.kill();
    Wal::open(files.for_process(), dir, without_spares()).unwrap();
}

#[test]
fn a_segment_is_verified_to_its_end_whatever_the_size_of_its_records() {
    let files = MemoryFs::new(3);
    let dir = Path::new("/wal");
    let config = WalConfig {
        segment_bytes: 4 << 20,
        ..without_spares()
    };
    let wal = Wal::open(files.for_process(), dir, config).unwrap();
    for (index, size) in (2..).zip([1000, 300_000, 9, 1_200_000, 4096, 250_000, 70_001, 500]) {
        append(&wal.group(RangeId(1)), vec![entry(1, index, size)]).unwrap();
    }
    let [seq] = wal.segments()[..] else {
        panic!("the records fit into one segment")
    };
    let segment = dir.join(&wal.shared.segments.get(seq).unwrap().name);
    let len = wal.verify_segment(seq).unwrap() as u64;
    assert!(len > 1_800_000);
    for byte in [256 << 10, 1 << 20, 1_700_000, len - 1] {
        files.flip_bit(&segment, byte * 8).unwrap();
        assert!(wal.verify_segment(seq).is_err(), "at {byte}");
        files.flip_bit(&segment, byte * 8).unwrap();
    }
}
