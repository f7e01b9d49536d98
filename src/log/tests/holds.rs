//! Trimmed records that the backup still reads.

use super::store::{LARGE, Store, eventually};
use super::*;
use storage::fs::MemoryFs;

const END: Offset = Offset(12);

/// Appends a batch with a unique leader epoch and append time. Every second batch is an extent.
fn append(store: &Store, offset: i64) {
    let size = if offset % 2 == 0 { 4 * LARGE } else { 10 };
    store.append(
        0,
        &content(&batch(Offset(offset), 1, size, offset as i32, 0, 0)).into(),
        offset,
    );
}

fn filled() -> (MemoryFs, Store) {
    let (memory, mut store) = Store::in_memory(1, 4096);
    (0..END.0).for_each(|offset| append(&store, offset));
    store.checkpoint();
    (memory, store)
}

fn all(hold: &LogHold) -> Bytes {
    hold.read_chunk(Offset(0), END, 1 << 20).unwrap()
}

#[test]
fn only_a_hold_reads_trimmed_records_and_their_files_go_with_it() {
    let (_, mut store) = filled();
    let log = store.log(0);
    let early = log.hold();
    let from_start = all(&early);
    log.trim(Offset(5));
    let late = log.hold();
    let from_middle = log.read_chunk(Offset(0), END, 1 << 20).unwrap();
    log.trim(END);
    store.checkpoint();
    store.release();
    assert!(matches!(log.read(Offset(6), 1), Err(ReadError::OutOfRange { .. })));
    assert_eq!(log.offset_since(0).unwrap(), None);
    assert_eq!(all(&early), from_start);
    drop(early);
    assert_eq!(all(&late), from_middle);
    drop(late);
    eventually("the files are deleted", || {
        store.files("logs", "").is_empty() && store.files("wal/extents", ".data").is_empty()
    });
}

#[test]
fn a_chunk_begins_later_if_held_records_were_deleted() {
    let (_, store) = filled();
    let log = store.log(0);
    let hold = log.hold();
    log.trim(Offset(5));
    log.delete_held();
    assert_eq!(decode_chunk(all(&hold)).unwrap().0, Offset(5));
}

#[test]
fn recovery_deletes_held_segments() {
    let (memory, mut store) = filled();
    let _hold = store.log(0).hold();
    store.log(0).trim(END);
    store.checkpoint();
    let store = store.crash(&memory);
    assert!(store.files("logs", "").is_empty());
    append(&store, END.0);
    assert_eq!(store.log(0).read(END, 1).unwrap().next, END + 1);
}
