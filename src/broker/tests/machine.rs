//! The state machine over real logs and a real metadata store, on files that crash.

mod appends;
mod checkpoints;
mod deletion;
mod forced_recovery;
mod lost_times;
mod merged;
mod replay;
mod splits;
mod transfers;
mod versions;

use crate::command::{Append, AppendItem, BatchVerdict, RangeCommand, RangeResponse};
use crate::machine::{MachineParts, PartitionMachine};
use crate::reads::wakeups::Wakeups;
use crate::{CommittedOffset, ReaderChange, log_checkpoints};
use bytes::Bytes;
use cluster::catalog::ScopeKey;
use cluster::raft::Leadership;
use metrics::BrokerMetrics;
use partition_log::{LogConfig, Logs};
use proto::TopicOwner;
use record::{BatchBuilder, BatchHeader, NewRecord};
use std::path::Path;
use std::sync::Arc;
use storage::fs::MemoryFs;
use storage::ids::{NodeId, PartitionId, RangeId, TopicId};
use storage::machine::LogIndex;
use storage::machine::{EntryPosition, Machine, Payload};
use storage::meta::MetaStore;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use transfers::LocalFetcher;

const ME: NodeId = NodeId(1);
const RANGE: RangeId = RangeId(3);
pub(super) const SCOPE: ScopeKey = ScopeKey(1);
pub(super) const DAY_MS: i64 = 24 * 60 * 60 * 1000;

pub(super) fn partition(topic: u64, index: u32) -> PartitionId {
    PartitionId {
        topic: TopicId(topic),
        index,
    }
}

pub(super) fn batch(producer: Option<(i64, i16, i32)>, count: usize) -> Bytes {
    let mut builder = BatchBuilder::new();
    if let Some((id, epoch, sequence)) = producer {
        builder = builder.producer(id, epoch, sequence);
    }
    for n in 0..count {
        let value = format!("value {n}");
        builder
            .push(NewRecord {
                timestamp: 1000 + n as i64,
                value: Some(value.as_bytes()),
                ..NewRecord::default()
            })
            .unwrap();
    }
    builder.build().unwrap()
}

pub(super) fn append(append_ms: i64, batches: Vec<(PartitionId, Bytes)>) -> Payload {
    append_bounded(append_ms, u32::MAX, batches)
}

pub(super) fn append_bounded(append_ms: i64, max_producers: u32, batches: Vec<(PartitionId, Bytes)>) -> Payload {
    let items = batches.iter().map(|(partition, _)| AppendItem {
        topic: partition.topic.0,
        index: partition.index,
        has_separate_header: false,
        resumes: false,
        min_in_sync: 0,
        first_offset: None,
        // Each topic has a database of its own, and ten share a namespace.
        owner: Some(TopicOwner {
            namespace: partition.topic.0 as u32 / 10,
            database: partition.topic.0 as u32,
        }),
    });
    let command = RangeCommand::Append(Append {
        append_ms,
        producer_expiry_ms: DAY_MS,
        max_producers,
        items: items.collect(),
    });
    Payload::new(
        command.encode(),
        batches.into_iter().map(|(_, bytes)| bytes).collect::<Vec<_>>(),
    )
}

pub(super) fn verdicts(response: &[u8]) -> Vec<BatchVerdict> {
    RangeResponse::decode(response).verdicts
}

pub(super) fn content(logs: &Logs, id: PartitionId) -> Vec<u8> {
    let log = logs.partition(id);
    let slice = log.read(log.log_start(), usize::MAX).unwrap();
    slice.load().unwrap().into()
}

/// A node with one range and files in memory.
pub(super) struct Node {
    files: MemoryFs,
    meta: Arc<MetaStore>,
    logs: Arc<Logs>,
    wakeups: Arc<Wakeups>,
    pub(super) metrics: Arc<BrokerMetrics>,
    pub(super) machine: PartitionMachine,
    leadership: watch::Sender<Leadership>,
    pub(super) applied: u64,
    stop: CancellationToken,
}

impl Node {
    pub(super) fn open(files: MemoryFs) -> Self {
        Self::open_range(files, RANGE)
    }

    fn open_range(files: MemoryFs, range: RangeId) -> Self {
        let shared = files.for_process();
        shared.create_dir(Path::new("/data")).unwrap();
        let meta = Arc::new(MetaStore::open(shared.clone(), Path::new("/data/meta")).unwrap());
        let config = LogConfig {
            dir: "/data/partitions".into(),
            segment_bytes: 2000,
            index_interval: 300,
            tail_bytes: 1 << 20,
            read_buffer_bytes: 1 << 20,
            extents: None,
        };
        let logs = Logs::open(shared, config, log_checkpoints(&meta).unwrap()).unwrap();
        let wakeups = Arc::<Wakeups>::default();
        let metrics = Arc::<BrokerMetrics>::default();
        let stop = CancellationToken::new();
        let machine = PartitionMachine::open(
            range,
            MachineParts {
                window_changes: Default::default(),
                stored_ranges: Arc::default(),
                was_dropped: Arc::new(|_| false),
                store_version: Arc::new(|| storage::version::SUPPORTED_STORE_VERSION),
                transfer_step_bytes: 1,
                logs: logs.clone(),
                meta: meta.clone(),
                wakeups: wakeups.clone(),
                metrics: metrics.clone(),
                stop: stop.clone(),
            },
        )
        .unwrap();
        let leadership = watch::Sender::default();
        let _ = machine.view().leadership.set((ME, leadership.subscribe()));
        Self {
            files,
            meta,
            logs,
            wakeups,
            metrics,
            machine,
            leadership,
            applied: 0,
            stop,
        }
    }

    fn crash(self) -> Self {
        let files = self.files.clone();
        files.crash();
        drop(self);
        Self::open(files)
    }

    /// Applies a command that this node has proposed as the leader of the term.
    pub(super) fn apply(&mut self, index: u64, term: u64, command: Payload) -> Bytes {
        self.leadership.send_replace(Leadership {
            leader: Some(ME),
            term,
            serves_here: true,
        });
        let response = self
            .machine
            .apply(
                EntryPosition {
                    index: LogIndex(index),
                    term,
                    quorum: 1,
                },
                command,
            )
            .unwrap();
        self.machine.applied();
        self.applied = index;
        response
    }

    fn append(&mut self, term: u64, batches: Vec<(PartitionId, Bytes)>) -> Vec<BatchVerdict> {
        verdicts(&self.apply(1, term, append(5, batches)))
    }

    fn run(&mut self, command: &RangeCommand) -> Bytes {
        self.apply(1, 1, Payload::head(command.clone().encode()))
    }

    fn checkpoint(&mut self, marker: &[u8]) -> std::io::Result<()> {
        self.machine.checkpoint(marker.to_vec())()
    }

    /// Replaces this node's state with a snapshot of `other`. Every third chunk of data arrives damaged.
    fn install_from(&mut self, other: &mut Node, marker: &[u8]) -> std::io::Result<()> {
        let snapshot = other.machine.snapshot()?;
        let mut fetcher = LocalFetcher::new(&[other]);
        fetcher.damages = true;
        self.machine.prefetch(snapshot.clone(), 0, fetcher)?()?;
        self.machine
            .install(snapshot, marker.to_vec(), LocalFetcher::new(&[]))?()
    }

    fn content(&self, id: PartitionId) -> Vec<u8> {
        content(&self.logs, id)
    }

    pub(super) fn headers(&self, id: PartitionId) -> Vec<BatchHeader> {
        let content = self.content(id);
        let mut rest = &content[..];
        let mut headers = Vec::new();
        while !rest.is_empty() {
            let header = BatchHeader::parse(rest).unwrap();
            rest = &rest[header.batch_len() as usize..];
            headers.push(header);
        }
        headers
    }
}

pub(super) fn node() -> Node {
    Node::open(MemoryFs::new(1))
}

fn stored(verdict: BatchVerdict) -> (i64, bool) {
    match verdict {
        BatchVerdict::Stored {
            base_offset, repeat, ..
        } => (base_offset.0, repeat),
        other => panic!("not stored: {other:?}"),
    }
}

fn set(topic: u64, index: u32, offset: i64) -> RangeCommand {
    RangeCommand::ChangeOffsets {
        term: None,
        max_bytes: u64::MAX,
        scope: SCOPE,
        reader: "r".into(),
        changes: vec![ReaderChange::Set(
            partition(topic, index),
            CommittedOffset {
                offset,
                leader_epoch: 1,
                metadata: String::new(),
                commit_ms: 1,
                has_short_name: None,
                retention_seconds: None,
            },
        )],
    }
}
