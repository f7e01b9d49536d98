//! READ with WAIT: if a read finds no message, it is repeated once new messages arrive.
//!
//! Each attempt first subscribes to changes, and then reads. If the result has a message or a note, the READ responds.
//! Otherwise it waits for an append on this member, for a notice of an append on another member, for a leader change,
//! for a change of the topic, or for its timeout. The next attempt continues where the last one ended.
//!
//! The wait ends when the client disconnects. Otherwise the reader's committed offset would advance past messages that
//! no client received, and clients that reconnect again and again would leave many waits behind.

use super::super::ast::{Read, ReadStart};
use super::super::error::ErrorKind;
use super::ScriptRun;
use super::outcome::{Note, Outcome};
use super::queues::{self, QueueRead};
use super::start::partitions;
use cluster::catalog::Topic;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::PartitionId;
use tokio::time::{Instant, sleep};

/// Pause before a waiting READ with WHERE scans the topic again, so that a busy topic is not scanned at each append.
const SEARCH_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn too_many() -> ErrorKind {
    ErrorKind::Unavailable("too many READs are waiting for messages; try again later".to_owned())
}

impl ScriptRun<'_> {
    /// Waits for `event`, or until `topic` is dropped or altered: it may have new partitions, which `event` does not
    /// cover. Returns `false` if the node stops or the client disconnects first.
    pub(super) async fn wait_for(&self, topic: &Arc<Topic>, event: impl Future<Output = ()>) -> bool {
        let catalog = self.engine.broker.catalog();
        let topic_changed = catalog.wait_for(|view| (view.topic_by_id(topic.id) != Some(topic)).then_some(()));
        tokio::select! {
            biased;
            () = self.engine.stopping.cancelled() => false,
            () = self.caller.disconnected.cancelled() => false,
            () = event => true,
            () = topic_changed => true,
        }
    }

    pub(super) async fn read(&mut self, mut read: Read) -> Result<Outcome, ErrorKind> {
        let engine = self.engine;
        let broker = &engine.broker;
        let until = self.waits_until.min(Instant::now() + read.wait.unwrap_or_default());
        let account = engine.auth.account(&self.caller.subject);
        let mut partitions_permit = None;
        // The number of waiting READs is limited by permits. A READ takes its permit only when it begins to wait, so a
        // READ that finds messages at once needs none.
        let mut read_permit = None;
        let mut begin_wait = || -> Result<(), ErrorKind> {
            if read_permit.is_none() {
                read_permit = Some(engine.waiting_reads.try_take(account, 1).ok_or_else(too_many)?);
            }
            Ok(())
        };
        let mut is_of_group = false;
        let mut wake_permit = None;
        loop {
            // Read the catalog again for each attempt, because the topic and the caller's permissions may have changed
            // during the wait.
            let view = broker.catalog().view();
            let permissions = self.engine.permissions(self.caller, &self.session, &view)?;
            let topic = permissions.continued_topic(&read.topic, read.topic_id)?;
            // An anonymous READ continues at the positions of its last attempt, which mean nothing in another topic.
            if read.consumer.is_none() {
                read.topic_id = Some(topic.id.0);
            }
            let indexes = partitions(topic, read.partition)?;
            if partitions_permit.is_none() && read.wait.is_some() {
                partitions_permit = Some(engine.waits.try_take(account, indexes.len()).ok_or_else(too_many)?);
            }
            // The name in `FOR CONSUMER` may mean a message group or a named reader. Once it has meant a group, keep
            // that meaning for all further attempts, even if the group is dropped during the wait.
            is_of_group |= queues::is_of_group(&read, topic, &view);
            if is_of_group {
                let group = QueueRead::new(broker, &read, topic, &permissions)?;
                let max_batch_bytes = engine.writer.max_message_bytes(topic);
                let (records, notes) = group.take(&mut self.budget, max_batch_bytes).await?;
                drop(wake_permit.take());
                let has_lapsed = notes.iter().any(|note| matches!(note, Note::Lapsed { .. }));
                let is_final = !records.is_empty() || has_lapsed || Instant::now() >= until || read.limit == Some(0);
                if !is_final {
                    begin_wait()?;
                }
                let woken = async { wake_permit = Some(group.wait(until - Instant::now()).await) };
                if is_final || !self.wait_for(topic, woken).await {
                    return Ok(Outcome::Records {
                        records,
                        next: Vec::new(),
                        topic_id: Some(topic.id.0),
                        notes,
                    });
                }
                continue;
            }
            if read.wait.is_none() {
                return engine.reader.read(&read, &permissions, &mut self.budget).await;
            }
            let ids = indexes.clone().map(|index| PartitionId { topic: topic.id, index });
            let watch = broker.watch_records(&ids.collect::<Vec<_>>());
            let outcome = engine.reader.read(&read, &permissions, &mut self.budget).await?;
            let left = until.saturating_duration_since(Instant::now());
            let next = match &outcome {
                Outcome::Records {
                    records, next, notes, ..
                } if records.is_empty() && notes.is_empty() => next.clone(),
                _ => return Ok(outcome),
            };
            // A READ with LIMIT 0 returns no message, so it need not wait.
            if left.is_zero() || read.max_messages() == Some(0) || engine.stopping.is_cancelled() {
                return Ok(outcome);
            }
            begin_wait()?;
            let ends = indexes.map(|index| (topic.clone(), index, next[index as usize].next_offset()));
            self.wait_for(topic, watch.wait(ends.collect(), left)).await;
            if read.filter.is_some() {
                sleep(SEARCH_PAUSE).await;
            }
            if self.caller.disconnected.is_cancelled() {
                return Ok(outcome);
            }
            read.limit = read.max_messages();
            read.last = None;
            // Set where the next attempt begins. An anonymous READ continues where this attempt ended. A named reader
            // needs no start: this attempt has already stored its position, including any AFTER clause, as committed
            // offsets.
            read.start = read.consumer.is_none().then_some(ReadStart::AfterEach(next));
        }
    }
}
