//! A restart from any checkpoint replays the same entries to the same state.

use super::*;
use partition_log::Offset;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// A limit on remembered producers that is below the number of writers, so that some producers are evicted.
const FEW_PRODUCERS: u32 = 7;

/// An event in the life of a range.
#[derive(Clone, Debug)]
enum Step {
    /// Appends batches, each given as (topic, partition, producer, distance from the next sequence, record count).
    Append(Vec<(u64, u32, i64, i32, usize)>),
    Trim(u64, u32, i64),
    Set(u64, u32, i64),
    Drop(u64),
    /// More than a day passes.
    Idle,
    Term,
    Checkpoint,
    /// Power fails at a sync during a checkpoint.
    CrashAtSync(u64),
    Crash,
    /// The node restarts from its last checkpoint, or with an empty disk, and receives the state of the other node.
    Fill {
        lost: bool,
    },
    /// Like `Fill`, but power fails at a sync during the transfer.
    CrashInFill(u64),
    /// The node restarts, gives up a snapshot after this many responses, and gets the entries instead.
    GiveUp(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let topic = 1..4u64;
    let item = (
        topic.clone(),
        0..2u32,
        -1..3i64,
        prop_oneof![4 => Just(0), 2 => -6..6i32],
        1..4usize,
    );
    prop_oneof![
        10 => vec(item, 1..5).prop_map(Step::Append),
        2 => (topic.clone(), 0..2u32, 0..40i64).prop_map(|(t, i, to)| Step::Trim(t, i, to)),
        2 => (topic.clone(), 0..2u32, 0..40i64).prop_map(|(t, i, to)| Step::Set(t, i, to)),
        1 => topic.prop_map(Step::Drop),
        1 => Just(Step::Idle),
        1 => Just(Step::Term),
        2 => Just(Step::Checkpoint),
        2 => (0..8u64).prop_map(Step::CrashAtSync),
        2 => Just(Step::Crash),
        2 => any::<bool>().prop_map(|lost| Step::Fill { lost }),
        1 => (0..8u64).prop_map(Step::CrashInFill),
        3 => (0..8usize).prop_map(Step::GiveUp),
    ]
}

/// Formats a response without its log starts, which a trim may have moved before a replay.
fn comparable(response: &[u8]) -> String {
    let RangeResponse {
        mut verdicts,
        committed_offsets,
        ..
    } = RangeResponse::decode(response);
    for verdict in &mut verdicts {
        if let BatchVerdict::Stored { log_start, .. } = verdict {
            *log_start = Offset(0);
        }
    }
    format!("{verdicts:?} {committed_offsets:?}")
}

/// Two nodes that apply the same entries: one crashes, and the other never does.
struct Pair {
    node: Option<Node>,
    steady: Node,
    /// All entries so far: (term, command, response).
    entries: Vec<(u64, Payload, String)>,
    sequences: BTreeMap<(PartitionId, i64), i32>,
    term: u64,
    now_ms: i64,
}

impl Pair {
    fn new(seed: u64) -> Self {
        Self {
            node: Some(Node::open(MemoryFs::new(seed))),
            steady: node(),
            entries: Vec::new(),
            sequences: BTreeMap::new(),
            term: 1,
            now_ms: 1_000_000,
        }
    }

    fn node(&mut self) -> &mut Node {
        self.node.as_mut().unwrap()
    }

    fn apply(&mut self, command: Payload) -> Bytes {
        let index = self.entries.len() as u64 + 1;
        let term = self.term;
        let response = self.steady.apply(index, term, command.clone());
        let again = self.node().apply(index, term, command.clone());
        assert_eq!(comparable(&again), comparable(&response));
        self.entries.push((term, command, comparable(&response)));
        response
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Append(items) => {
                let mut batches = Vec::new();
                for (topic, index, producer, off, count) in items {
                    let id = partition(topic, index);
                    let next = *self.sequences.entry((id, producer)).or_default();
                    let claim = (producer >= 0).then_some((producer, 0, (next + off).max(0)));
                    batches.push((id, producer, batch(claim, count)));
                }
                self.now_ms += 1;
                let plain = batches.iter().map(|(id, _, b)| (*id, b.clone())).collect();
                let response = self.apply(append_bounded(self.now_ms, FEW_PRODUCERS, plain));
                for ((id, producer, bytes), verdict) in batches.into_iter().zip(verdicts(&response)) {
                    if let BatchVerdict::Stored { repeat: false, .. } = verdict {
                        let header = BatchHeader::parse(&bytes).unwrap();
                        self.sequences
                            .insert((id, producer), header.base_sequence + header.record_count);
                    }
                }
            }
            Step::Trim(topic, index, to) => {
                let command = RangeCommand::TrimLogStart(vec![(partition(topic, index), Offset(to))]);
                self.apply(Payload::head(command.encode()));
            }
            Step::Set(topic, index, to) => {
                self.apply(Payload::head(set(topic, index, to).encode()));
            }
            Step::Drop(topic) => {
                self.apply(Payload::head(RangeCommand::DropTopic(TopicId(topic)).encode()));
            }
            Step::Idle => self.now_ms += DAY_MS + 1,
            Step::Term => self.term += 1,
            Step::Checkpoint => {
                let marker = self.entries.len().to_string();
                self.node().checkpoint(marker.as_bytes()).unwrap();
            }
            Step::CrashAtSync(n) => {
                let marker = self.entries.len().to_string();
                let node = self.node();
                node.files.power_off_at_sync(n);
                let done = node.checkpoint(marker.as_bytes());
                assert!(done.is_ok() || node.files.is_off());
                self.crash();
            }
            Step::Crash => self.crash(),
            Step::GiveUp(responses) => {
                let mut node = self.node.take().unwrap().crash();
                let digest = node.machine.digest();
                let mut fetcher = LocalFetcher::new(&[&self.steady]);
                fetcher.responses_left = responses;
                let snapshot = self.steady.machine.snapshot().unwrap();
                if let Err(error) = node.machine.prefetch(snapshot, 0, fetcher).unwrap()() {
                    assert_eq!(error.kind(), std::io::ErrorKind::Interrupted);
                }
                assert_eq!(node.machine.digest(), digest);
                self.replay(node);
            }
            Step::Fill { lost } => {
                let node = self.node.take().unwrap();
                let node = if lost {
                    Node::open(MemoryFs::new(7))
                } else {
                    node.crash()
                };
                self.node = Some(node);
                self.fill().unwrap();
                self.compare();
            }
            Step::CrashInFill(n) => {
                let node = self.node.take().unwrap().crash();
                node.files.power_off_at_sync(n);
                let files = node.files.clone();
                self.node = Some(node);
                let done = self.fill();
                assert!(done.is_ok() || files.is_off());
                self.crash();
            }
        }
    }

    fn fill(&mut self) -> std::io::Result<()> {
        let marker = self.entries.len().to_string();
        let node = self.node.as_mut().unwrap();
        node.install_from(&mut self.steady, marker.as_bytes())?;
        node.machine.applied();
        Ok(())
    }

    fn crash(&mut self) {
        let node = self.node.take().unwrap().crash();
        self.replay(node);
    }

    /// Applies the entries after the checkpoint from which `node` has started.
    fn replay(&mut self, mut node: Node) {
        let marker = node.machine.recovered();
        let applied: usize = marker.map_or(0, |m| String::from_utf8(m).unwrap().parse().unwrap());
        assert!(applied <= self.entries.len());
        for (at, (term, command, response)) in self.entries.iter().enumerate().skip(applied) {
            let again = node.apply(at as u64 + 1, *term, command.clone());
            assert_eq!(
                comparable(&again),
                *response,
                "entry {at} of {} from {applied}",
                self.entries.len()
            );
        }
        self.node = Some(node);
        self.compare();
    }

    fn compare(&mut self) {
        let node = self.node.as_ref().unwrap();
        for id in (1..4).flat_map(|t| (0..2).map(move |i| partition(t, i))) {
            let ours = node.logs.get(id);
            let theirs = self.steady.logs.get(id);
            let held = |n: &Node| n.machine.view().topics.lock().contains(&id.topic);
            assert_eq!(held(node), held(&self.steady));
            if held(node) {
                let bounds = |log: &Option<Arc<partition_log::PartitionLog>>| {
                    log.as_ref().map(|l| l.bounds()).unwrap_or_default()
                };
                assert_eq!(bounds(&ours), bounds(&theirs), "{id}");
                assert_eq!(node.content(id), self.steady.content(id), "{id}");
            }
        }
        let committed_offsets = |n: &Node| n.machine.view().committed_offsets.lock().of(SCOPE, "r");
        assert_eq!(committed_offsets(node), committed_offsets(&self.steady));
    }
}

/// Regression: a trim beyond the log end was clamped to that end, which an interrupted transfer had already advanced.
#[test]
fn a_replayed_trim_keeps_later_records() {
    for sync in 0..8 {
        let mut pair = Pair::new(0);
        pair.step(Step::Trim(1, 0, 1));
        pair.step(Step::Append(vec![(1, 0, 0, 0, 1)]));
        pair.step(Step::CrashInFill(sync));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]
    #[test]
    fn replay_after_a_restart_gives_the_same_state(seed in any::<u64>(), steps in vec(step(), 1..40)) {
        let mut pair = Pair::new(seed);
        for step in steps {
            pair.step(step);
        }
        pair.crash();
        // Both nodes must have the same producer state: they give the same verdict on each producer's next batch.
        for id in (1..4).flat_map(|t| (0..2).map(move |i| partition(t, i))) {
            for producer in 0..3 {
                let sequence = pair.sequences.get(&(id, producer)).copied().unwrap_or(0);
                for off in [9, 0, 0, -3] {
                    let bytes = batch(Some((producer, 0, (sequence + off).max(0))), 1);
                    pair.apply(append_bounded(pair.now_ms, FEW_PRODUCERS, vec![(id, bytes)]));
                }
            }
        }
    }
}
