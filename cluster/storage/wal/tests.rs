//! Tests on real files, and on files in memory that fail and crash.

mod contract;
mod crashes;
mod damage;
mod failures;
mod full_disk;
mod idle_groups;
mod priority;

use super::*;
use std::sync::mpsc;
use std::time::Duration;

fn small() -> WalConfig {
    WalConfig {
        extent_bytes: 3000,
        extent_share: 0.0,
        small_bytes: 12 << 10,
        large_bytes: 3000,
        segment_bytes: 64 << 10,
        spare_segments: 2,
        live_segments: 6,
        cache_bytes: 4 << 10,
        headroom: 0,
        other_dirs: Vec::new(),
    }
}

/// Settings without spare segments, so that only the writer thread touches the files.
fn without_spares() -> WalConfig {
    WalConfig {
        spare_segments: 0,
        ..small()
    }
}

fn id(term: u64, index: u64) -> LogId {
    LogId { term, index }
}

fn entry(term: u64, index: u64, size: usize) -> Entry {
    let part = |n: usize, fill: u64| Bytes::from(vec![fill as u8; n]);
    let body = match index % 7 {
        0 => Body::Blank,
        1 => Body::Membership(part(size, index)),
        _ => Body::Normal(Payload::new(
            part(size % 50, index),
            [part(size, index), Bytes::new(), part(size / 2, term)],
        )),
    };
    Entry {
        id: id(term, index),
        body,
    }
}

fn vote(term: u64) -> Vote {
    Vote {
        term,
        node: NodeId(u128::from(term) << 64 | 5),
        committed: term.is_multiple_of(2),
    }
}

/// Appends entries, and waits until they are durable.
fn append(group: &GroupLog, entries: Vec<Entry>) -> Result<(), WalError> {
    let (reported, done) = mpsc::channel();
    let reported = Box::new(move |r| reported.send(r).unwrap());
    group.append(entries, reported)?;
    done.recv().unwrap()
}

fn save_vote(group: &GroupLog, vote: Vote) -> Result<(), WalError> {
    let (reported, done) = mpsc::channel();
    group.save_vote(vote, Box::new(move |r| reported.send(r).unwrap()));
    done.recv().unwrap()
}

fn truncate(group: &GroupLog, from: u64) {
    let (reported, done) = mpsc::channel();
    group.truncate(from, Box::new(move |r| reported.send(r).unwrap()));
    done.recv().unwrap().unwrap();
}

fn all(group: &GroupLog) -> Vec<Entry> {
    group.read(0, u64::MAX, usize::MAX).unwrap()
}
