//! The store under crashes, a full disk and damage.

use super::*;
use crate::fs::{Disk, MemoryFs};
use std::assert_matches;

fn open(files: &MemoryFs) -> Result<MetaStore, MetaError> {
    MetaStore::open(files.for_process(), Path::new("/meta"))
}

#[test]
fn keeps_tables_apart_and_finds_prefixes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("meta");
    let store = MetaStore::open(Arc::new(Disk), &path).unwrap();
    assert_eq!(store.get("a", b"x").unwrap(), None);
    assert_eq!(store.scan("a", b"x").unwrap(), []);
    store
        .write(vec![
            Change::put("a", [1, 255], *b"one"),
            Change::put("b", [1, 255], *b"other"),
            Change::put("a", [1, 255, 0], *b"two"),
            Change::put("a", [2], *b"three"),
        ])
        .unwrap();
    drop(store);

    let store = MetaStore::open(Arc::new(Disk), &path).unwrap();
    assert_eq!(store.get("b", &[1, 255]).unwrap().unwrap(), b"other");
    assert_eq!(
        store.scan("a", &[1]).unwrap(),
        [(vec![1, 255], b"one".to_vec()), (vec![1, 255, 0], b"two".to_vec())]
    );
    assert_eq!(store.scan("a", &[]).unwrap().len(), 3);
    store
        .write(vec![Change::delete("a", [1, 255]), Change::delete("a", [9])])
        .unwrap();
    assert_eq!(store.scan("a", &[]).unwrap().len(), 2);
    assert_eq!(store.scan("b", &[]).unwrap().len(), 1);
}

#[test]
fn a_crash_leaves_a_write_whole_or_out() {
    for seed in 0..40 {
        let files = MemoryFs::new(seed);
        files.power_off_at_sync(seed % 20);
        let mut stored = 0u8;
        if let Ok(store) = open(&files) {
            for n in 1..100u8 {
                let changes = vec![Change::put("t", *b"left", [n]), Change::put("u", *b"right", [n])];
                if store.write(changes).is_err() {
                    break;
                }
                stored = n;
            }
        }
        assert!(files.is_off());
        files.crash();
        let store = open(&files).unwrap();
        let left = store.get("t", b"left").unwrap().map_or(0, |v| v[0]);
        let right = store.get("u", b"right").unwrap().map_or(0, |v| v[0]);
        assert_eq!(left, right, "seed {seed}");
        assert!(left == stored || left == stored + 1, "seed {seed}: {left} of {stored}");
    }
}

#[test]
fn a_full_disk_refuses_until_space_returns() {
    let files = MemoryFs::new(1);
    let store = open(&files).unwrap();
    files.set_capacity(files.used());
    let big = vec![Change::put("t", *b"key", vec![0; 8 << 20])];
    assert_matches!(store.write(big), Err(MetaError::Io(e)) if fs::is_full(&e));
    files.set_capacity(u64::MAX);
    assert_eq!(store.get("t", b"key").unwrap(), None);
    store.write(vec![Change::put("t", *b"key", *b"value")]).unwrap();
    assert_eq!(store.get("t", b"key").unwrap().unwrap(), b"value");
}

/// Regression test: of two concurrent checkpoints, one got an error that did not mention the full disk, which ended
/// the node.
#[test]
fn concurrent_writers_survive_a_full_disk() {
    let files = MemoryFs::new(1);
    let store = open(&files).unwrap();
    files.set_capacity(files.used());
    std::thread::scope(|threads| {
        for writer in 0..4u8 {
            let store = &store;
            threads.spawn(move || {
                for _ in 0..20 {
                    let big = vec![Change::put("t", [writer], vec![0; 8 << 20])];
                    let error = store.write(big).unwrap_err();
                    assert!(matches!(&error, MetaError::Io(e) if fs::is_full(e)), "{error}");
                }
            });
        }
    });
    files.set_capacity(u64::MAX);
    store.write(vec![Change::put("t", *b"key", *b"value")]).unwrap();
}

/// Regression test: a snapshot installation read the store while a checkpoint met a full disk, which ended the
/// node.
#[test]
#[ignore = "slow"]
fn readers_survive_a_full_disk() {
    let files = MemoryFs::new(1);
    let store = open(&files).unwrap();
    // Writes more data than the database caches.
    let rows = (0..64u8).map(|n| Change::put("t", [n], vec![n; 256 << 10]));
    store.write(rows.collect()).unwrap();
    files.set_capacity(files.used());
    std::thread::scope(|threads| {
        let writer = threads.spawn(|| {
            for _ in 0..20 {
                let big = vec![Change::put("u", *b"key", vec![0; 32 << 20])];
                assert_matches!(store.write(big), Err(MetaError::Io(e)) if fs::is_full(&e));
            }
        });
        while !writer.is_finished() {
            match store.scan("t", &[]) {
                Ok(rows) => assert_eq!(rows.len(), 64),
                Err(error) => assert!(matches!(&error, MetaError::Io(e) if fs::is_full(e)), "{error}"),
            }
        }
    });
}

const FILE: &str = "/meta";

fn rows(value: u8) -> Vec<Pair> {
    (0..20).map(|key| (vec![key], vec![value; 300])).collect()
}

fn write_rows(store: &MetaStore, value: u8) -> Result<(), MetaError> {
    store.write(
        rows(value)
            .into_iter()
            .map(|(key, value)| Change::put("t", key, value))
            .collect(),
    )
}

fn content(files: &MemoryFs) -> Vec<u8> {
    fs::read(files, Path::new(FILE), u64::MAX).unwrap()
}

/// A closed store whose last write was `rows(2)`, and the content of its file before that write.
fn written() -> (MemoryFs, Vec<u8>) {
    let files = MemoryFs::new(1);
    write_rows(&open(&files).unwrap(), 1).unwrap();
    let older = content(&files);
    write_rows(&open(&files).unwrap(), 2).unwrap();
    (files, older)
}

#[test]
fn a_flipped_bit_is_harmless_or_refused_and_the_file_stays() {
    let (intact, _) = written();
    let bytes = content(&intact);
    let anchor = Path::new("/meta.anchor");
    // The bytes to damage: all of redb's header, and a sample of the pages in use.
    let places = (0..320).chain((320..bytes.len()).filter(|at| bytes[*at] != 0).step_by(331));
    let mut refused = 0;
    for at in places {
        let files = MemoryFs::new(1);
        let mut damaged = bytes.clone();
        damaged[at] ^= 1 << (at % 8);
        fs::replace(&files, Path::new(FILE), &damaged).unwrap();
        fs::replace(&files, anchor, &fs::read(&intact, anchor, 32).unwrap()).unwrap();
        match open(&files) {
            Ok(store) => assert_eq!(store.scan("t", &[]).unwrap(), rows(2), "byte {at}"),
            Err(MetaError::Corrupt(_)) => {
                assert!(content(&files) == damaged, "byte {at}");
                refused += 1;
            }
            Err(other) => panic!("byte {at}: {other}"),
        }
    }
    assert!(refused > 50, "{refused}");
}

#[test]
fn an_outdated_foreign_empty_or_missing_file_is_refused() {
    let foreign = content(&written().0);
    for replacement in 0..4 {
        let (files, older) = written();
        match [&older, &foreign, &Vec::new()].get(replacement) {
            Some(bytes) => fs::replace(&files, Path::new(FILE), bytes).unwrap(),
            None => files.remove(Path::new(FILE)).unwrap(),
        }
        assert!(matches!(open(&files), Err(MetaError::Corrupt(_))), "{replacement}");
    }
}

#[test]
fn a_write_does_not_make_a_damaged_row_valid() {
    let (files, _) = written();
    let store = open(&files).unwrap();
    // Simulates that redb has copied a damaged page under a new checksum.
    for damage in [Some(&b"changed"[..]), None] {
        let damaged = store.with(|db| {
            let write = db.begin_write()?;
            let mut table = write.open_table(definition("t"))?;
            match damage {
                Some(value) => drop(table.insert(&[3][..], value)?),
                None => drop(table.remove(&[3][..])?),
            }
            drop(table);
            write.commit()?;
            super::rows::verify_all(db)
        });
        assert!(matches!(damaged, Err(MetaError::Corrupt(_))), "{damage:?}");
    }
}

#[test]
fn an_open_store_notices_that_its_file_is_outdated() {
    let files = MemoryFs::new(1);
    let path = Path::new("/meta");
    let store = open(&files).unwrap();
    let earlier = fs::read(&files, path, u64::MAX).unwrap();
    store.write(vec![Change::put("a", [1], [2])]).unwrap();
    store.verify().unwrap();
    fs::replace(&files, path, &earlier).unwrap();
    assert_matches!(store.verify(), Err(MetaError::Corrupt(_)));
}

#[test]
fn a_damaged_file_is_written_again_from_the_open_store() {
    let disk = MemoryFs::new(1);
    let path = Path::new("/meta.redb");
    let store = MetaStore::open(disk.for_process(), path).unwrap();
    store.write(vec![Change::put("table", *b"before", *b"1")]).unwrap();
    disk.open(path).unwrap().write_all_at(&[0; 512], 0).unwrap();
    assert!(store.verify().is_err());
    store.rewrite().unwrap();
    store.verify().unwrap();
    store.write(vec![Change::put("table", *b"after", *b"2")]).unwrap();
    disk.crash();
    let store = MetaStore::open(disk.for_process(), path).unwrap();
    assert_eq!(store.scan("table", b"").unwrap().len(), 2);
}

#[test]
fn a_checkpoint_waits_for_a_file_descriptor_to_write_a_new_store_version() {
    let files = MemoryFs::new(1);
    let store = open(&files).unwrap();
    let version = store.version();
    let node = files.clone();
    version.attach(version.get(), move |_| fs::replace(&node, Path::new("/node"), b"new"));
    version.require(version.get() + 1);
    files.lack_descriptors(0, 2);
    let changes = vec![Change::put("a", [1], [2])];
    store
        .write_when_space(changes, &CancellationToken::new(), &"a test")
        .unwrap();
    assert_eq!(store.get("a", &[1]).unwrap(), Some(vec![2]));
}
