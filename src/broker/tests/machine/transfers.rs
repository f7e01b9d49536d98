//! How the records of a snapshot are requested.

use super::*;
use crate::snapshot::BatchSource;
use parking_lot::Mutex;
use partition_log::Offset;
use std::io;
use storage::machine::{BulkFetcher, BulkSource};

/// Fetches chunks from other nodes in turn. The last node is the leader. The newest request ends first.
pub(super) struct LocalFetcher {
    sources: Vec<BatchSource>,
    /// Whether every third response arrives damaged.
    pub damages: bool,
    /// The fetcher gives up after this many responses.
    pub responses_left: usize,
    /// The most chunks in a response.
    max_chunks: usize,
    responses: Vec<(u64, Vec<Bytes>)>,
    /// For each request so far, how many were in flight once it was sent.
    in_flight: Arc<Mutex<Vec<usize>>>,
}

impl LocalFetcher {
    pub fn new(nodes: &[&Node]) -> Box<Self> {
        let sources = nodes.iter().map(|node| BatchSource {
            logs: node.logs.clone(),
            view: node.machine.view(),
            chunk_bytes: 700,
        });
        Box::new(Self {
            sources: sources.collect(),
            damages: false,
            responses_left: usize::MAX,
            max_chunks: usize::MAX,
            responses: Vec::new(),
            in_flight: Arc::default(),
        })
    }
}

impl BulkFetcher for LocalFetcher {
    fn sources(&self) -> Vec<NodeId> {
        let count = self.sources.len();
        let sent = self.in_flight.lock().len();
        (0..count).map(|n| NodeId(((sent + n) % count) as u128)).collect()
    }

    fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.sources.len().checked_sub(1)? as u128))
    }

    fn send(&mut self, id: u64, source: NodeId, queries: Vec<Bytes>) {
        let read = |query: &Bytes| self.sources[source.0 as usize].read(query, usize::MAX).ok();
        let mut chunks: Vec<_> = queries.iter().take(self.max_chunks).map_while(read).collect();
        if self.damages && id % 3 == 2 {
            let mut damaged = chunks[0].to_vec();
            *damaged.last_mut().unwrap() ^= 0x80;
            chunks[0] = damaged.into();
        }
        self.responses.push((id, chunks));
        self.in_flight.lock().push(self.responses.len());
    }

    fn receive(&mut self) -> io::Result<Option<(u64, Vec<Bytes>)>> {
        self.responses_left = self.responses_left.checked_sub(1).ok_or(io::ErrorKind::Interrupted)?;
        Ok(self.responses.pop())
    }

    fn back_off(&mut self, failures: u32) -> io::Result<()> {
        if failures > 10 {
            return Err(io::ErrorKind::Interrupted.into());
        }
        Ok(())
    }
}

/// A node with one batch in each of these partitions.
fn with_partitions(indexes: impl Iterator<Item = u32>) -> Node {
    let mut node = node();
    node.append(1, indexes.map(|index| (partition(1, index), batch(None, 1))).collect());
    node
}

/// Fetches the records for a snapshot of `leader` into a new node, and compares them.
fn prefetch(leader: &mut Node, fetcher: Box<LocalFetcher>) -> io::Result<()> {
    let mut replica = node();
    replica.machine.prefetch(leader.machine.snapshot()?, 0, fetcher)?()?;
    for id in leader.machine.view().logs.lock().keys() {
        assert_eq!(replica.content(*id), leader.content(*id));
    }
    Ok(())
}

#[test]
fn many_partitions_take_one_round_trip() {
    let mut leader = with_partitions(0..400);
    let fetcher = LocalFetcher::new(&[&leader]);
    let in_flight = fetcher.in_flight.clone();
    prefetch(&mut leader, fetcher).unwrap();
    assert_eq!(*in_flight.lock(), [1, 2, 3, 4]);
}

#[test]
fn a_source_may_serve_only_the_first_query_as_the_first_release_does() {
    let mut leader = with_partitions(0..20);
    let mut fetcher = LocalFetcher::new(&[&leader]);
    fetcher.max_chunks = 1;
    prefetch(&mut leader, fetcher).unwrap();
}

#[test]
fn a_transfer_gives_up_only_if_no_source_has_some_partition() {
    let mut leader = with_partitions(0..40);
    let even = with_partitions((0..40).step_by(2));
    let odd = with_partitions((1..40).step_by(2));
    prefetch(&mut leader, LocalFetcher::new(&[&even, &odd])).unwrap();
    let error = prefetch(&mut leader, LocalFetcher::new(&[&even])).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::Interrupted);
}

#[test]
fn a_transfer_first_deletes_expired_records_and_saves_earlier_progress() {
    let expired = partition(1, 0);
    let fetched = partition(1, 1);
    let mut leader = with_partitions(0..3);
    leader.run(&RangeCommand::TrimLogStart(vec![(expired, Offset(1))]));
    let mut replica = with_partitions(0..1);
    let chunk = leader.logs.partition(fetched).read_chunk(Offset(0), Offset(1), 700);
    let appended = replica.logs.partition(fetched).append_chunk(chunk.unwrap(), Offset(1));
    appended.unwrap();
    let snapshot = leader.machine.snapshot().unwrap();
    replica.machine.prefetch(snapshot, 1, LocalFetcher::new(&[])).unwrap()().unwrap_err();
    let replica = replica.crash();
    assert_eq!(replica.logs.partition(expired).log_start(), Offset(1));
    assert_eq!(replica.content(fetched), leader.content(fetched));
}

/// A node with one partition, which has a batch for each term and number of records.
fn with_batches(batches: &[(u64, usize)]) -> Node {
    let mut node = node();
    for (term, records) in batches {
        node.append(*term, vec![(partition(1, 0), batch(None, *records))]);
    }
    node
}

#[test]
fn a_snapshot_that_contradicts_the_applied_records_is_fatal() {
    let shorter = [(1, 2)].as_slice();
    let rewritten_in_a_later_term = &[(1, 2), (2, 1), (2, 1)];
    let with_other_batches = &[(1, 2), (1, 3)];
    for batches in [shorter, rewritten_in_a_later_term, with_other_batches] {
        let mut replica = with_batches(&[(1, 2), (1, 1)]);
        let before = replica.content(partition(1, 0));
        let error = replica.install_from(&mut with_batches(batches), b"1").unwrap_err();
        assert_ne!(error.kind(), io::ErrorKind::Interrupted, "{batches:?}");
        assert!(error.to_string().contains("contradicts"), "{error}");
        assert_eq!(replica.content(partition(1, 0)), before);
    }
}

#[test]
fn a_source_that_differs_from_the_leader_is_skipped() {
    let mut replica = with_batches(&[(1, 2)]);
    let mut leader = with_batches(&[(1, 2), (2, 3)]);
    let fetcher = LocalFetcher::new(&[&with_batches(&[(1, 5)]), &leader]);
    let snapshot = leader.machine.snapshot().unwrap();
    replica.machine.prefetch(snapshot, 1, fetcher).unwrap()().unwrap();
    assert_eq!(replica.content(partition(1, 0)), leader.content(partition(1, 0)));
}
