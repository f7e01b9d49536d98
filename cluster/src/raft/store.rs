//! openraft's log storage, on top of one range's part of the shared write-ahead log (`GroupLog`).

use super::{Entry, LogId, Types, Vote, from_raft, to_raft, vote};
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use openraft::alias::VoteOf;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::time::Duration;
use storage::wal::{self, Body, GroupLog, WalError};
use tokio::sync::oneshot;

/// Payload bytes per read when the log is streamed or replicated.
const READ_BYTES: usize = 1 << 20;
/// Pause before replication reads a damaged entry again.
const DAMAGE_PAUSE: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub(super) struct LogStore {
    group: GroupLog,
}

impl LogStore {
    pub fn new(group: GroupLog) -> Self {
        Self { group }
    }
}

/// Runs an operation on the write-ahead log, and waits until the operation is durable.
pub(super) async fn durable(call: impl FnOnce(wal::OnDurable) -> Result<(), WalError>) -> io::Result<()> {
    let (done, written) = oneshot::channel();
    call(Box::new(move |result| {
        // Sending fails if the caller has stopped waiting. The result is then not needed.
        let _ = done.send(result);
    }))?;
    Ok(written.await.unwrap_or(Err(WalError::Closed))?)
}

pub(super) fn encode(entry: Entry) -> io::Result<wal::Entry> {
    let body = match entry.payload {
        EntryPayload::Blank => Body::Blank,
        EntryPayload::Normal(payload) => Body::Normal(payload),
        EntryPayload::Membership(membership) => Body::Membership(serde_json::to_vec(&membership)?.into()),
    };
    Ok(wal::Entry {
        id: from_raft(entry.log_id),
        body,
    })
}

pub(super) fn decode(entry: wal::Entry) -> io::Result<Entry> {
    let payload = match entry.body {
        Body::Blank => EntryPayload::Blank,
        Body::Normal(payload) => EntryPayload::Normal(payload),
        Body::Membership(bytes) => EntryPayload::Membership(serde_json::from_slice(&bytes)?),
    };
    Ok(Entry {
        log_id: to_raft(entry.id),
        payload,
    })
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(n) => *n,
        Bound::Excluded(n) => n.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(n) => n.saturating_add(1),
        Bound::Excluded(n) => *n,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

/// Reads the entries from `from` to `to` (exclusive), until `limit` bytes are reached. A read that needs the disk runs
/// on the blocking pool.
async fn read(group: &GroupLog, from: u64, to: u64, limit: usize) -> io::Result<Vec<Entry>> {
    let entries = if group.is_cached(from) {
        group.read(from, to, limit)?
    } else {
        let group = group.clone();
        storage::threads::blocking(move || group.read(from, to, limit))
            .await
            .map_err(io::Error::other)??
    };
    entries.into_iter().map(decode).collect()
}

/// Streams the entries from `from` up to, but not including, `to`. At most about [`READ_BYTES`] of them are in memory.
/// An entry that the log lacks is an error.
pub(super) fn read_in_steps(group: GroupLog, from: u64, to: u64) -> impl Stream<Item = io::Result<Entry>> {
    let steps = stream::try_unfold(from, move |next| {
        let group = group.clone();
        async move {
            if next >= to {
                return Ok(None);
            }
            let entries = read(&group, next, to, READ_BYTES).await?;
            if entries.first().is_none_or(|first| first.log_id.index != next) {
                return Err(io::Error::other(format!("the log lacks entry {next}")));
            }
            let end = next + entries.len() as u64;
            Ok(Some((stream::iter(entries).map(Ok), end)))
        }
    });
    steps.try_flatten()
}

impl RaftLogReader<Types> for LogStore {
    /// Streams the entries that openraft is about to apply, with each command replaced by a blank entry. openraft
    /// collects the whole stream in memory, so the real commands could exhaust it. The state machine reads them from
    /// the log itself, a few at a time.
    ///
    /// Membership entries stay as they are, because openraft takes the result of a membership change from them.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        let end = self.group.state().last.map_or(0, |last| last.index + 1);
        read_in_steps(self.group.clone(), from, to.min(end)).map_ok(|mut entry| {
            if let EntryPayload::Normal(_) = entry.payload {
                entry.payload = EntryPayload::Blank;
            }
            entry
        })
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        read(&self.group, from, to, usize::MAX).await
    }

    /// Reads entries to replicate them to a follower.
    ///
    /// If an entry is unreadable but already applied, this returns no entries instead of an error. An error would stop
    /// the range, although this node no longer needs the entry. openraft then sends a heartbeat and tries again. The
    /// retries end once `checkpoint::purge_damaged` has purged the entry, and the follower gets a snapshot instead.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        match read(&self.group, start, end, READ_BYTES).await {
            Err(_) if self.group.is_applied(start) => {
                tokio::time::sleep(DAMAGE_PAUSE).await;
                Ok(Vec::new())
            }
            read => read,
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let saved = self.group.state().vote;
        Ok(saved.map(|saved| vote(saved.term, saved.node, saved.committed)))
    }

    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> io::Result<Vec<LogId>> {
        let ends = self.group.term_ends(range.start().index, range.end().index);
        Ok(ends.into_iter().map(to_raft).collect())
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.group.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(to_raft),
            last_log_id: state.last.map(to_raft),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let vote = wal::Vote {
            term: vote.leader_id.term,
            node: vote.leader_id.voted_for,
            committed: vote.committed,
        };
        // Raft's safety needs only the term and the candidate on the disk. Not waiting for the note that the candidate
        // has won saves two of an election's five syncs. If that write fails, the log stops the node.
        if self.group.state().vote
            == Some(wal::Vote {
                committed: false,
                ..vote
            })
        {
            self.group.save_vote(vote, Box::new(drop));
            return Ok(());
        }
        durable(|done| {
            self.group.save_vote(vote, done);
            Ok(())
        })
        .await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.group.save_committed(committed.map(from_raft));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.group.state().committed.map(to_raft))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(encode).collect::<io::Result<Vec<_>>>()?;
        let done = Box::new(move |result: Result<(), WalError>| callback.io_completed(result.map_err(Into::into)));
        Ok(self.group.append(entries, done)?)
    }

    /// Removes the entries after `last`, and waits until that is durable. Raft may install a snapshot next, and after a
    /// crash the removed entries must not reappear as if they followed that snapshot.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        durable(|done| {
            self.group.truncate(last.map_or(0, |last| last.index + 1), done);
            Ok(())
        })
        .await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.group.purge(from_raft(upto));
        Ok(())
    }
}
