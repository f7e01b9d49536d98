//! A queue's window in one partition, as the leader of that partition sees it.

use super::generated::{Change, ChangeRequest, Changed, QueuePartitionResponse, ReadRequest};
use super::messages::LeaderRequest;
use super::selection::Selection;
use super::spans::ALL;
use super::table::WindowTable;
use super::window::Window;
use super::{
    Acknowledgements, FoundRecords, GroupCursor, InspectedWindow, Inspection, MAX_RECORDS, QueueError, QueuePartition,
    QueueResult, RecordState, WindowChange, WindowCommand, WindowSummary, Worker,
};
use crate::command::{LAPSED_VERSION, RangeCommand, encode_account};
use crate::entry_ids::EntryId;
use crate::ranges::{LocalRange, Ranges};
use cluster::catalog::{Charges, QueueKind};
use partition_log::{DiskAccess, PartitionLog};
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::machine::Payload;
use storage::threads;

/// The limit on the memory of all windows in one range. Tenants share it: see [`Charges`].
const MAX_WINDOW_BYTES: u64 = 256 << 20;

/// For each range that this node leads: the memory of its windows, and the limit for all tenants together.
pub fn led_window_charges(ranges: &Ranges) -> impl Iterator<Item = (Charges, u64)> {
    let led = ranges.led_here().into_iter();
    led.map(|(_, replica)| (replica.view.windows.lock().charges(), MAX_WINDOW_BYTES))
}

/// A window in a partition that this node leads. Valid for one request.
pub(super) struct LedWindow {
    pub replica: Arc<LocalRange>,
    /// The fields that all commands for this window share. Each command is a copy with its `change` filled in.
    pub command: WindowCommand,
    /// Where the log begins once it has a record.
    first_offset: i64,
    pub max_unfinished: i64,
    pub is_share_group: bool,
    /// Whether the store version lets the window keep its count of lapsed records.
    pub counts_lapsed: bool,
}

impl LedWindow {
    pub fn find(
        ranges: &Ranges,
        target: QueuePartition,
        worker: Option<&Worker>,
        now_ms: i64,
    ) -> Result<Self, QueueError> {
        let catalog = ranges.catalog.view();
        let id = target.partition();
        if catalog.was_queue_dropped(id.topic, target.queue()) {
            return Err(QueueError::Dropped);
        }
        let queue = catalog.queue(id.topic, target.queue()).ok_or(QueueError::NotLeader)?;
        let (topic, replica) = ranges.topic_and_replica(id).ok_or(QueueError::NotLeader)?;
        let first_offset = topic.gaps.first_offset(id.index);
        let rules = catalog.queue_rules(queue);
        let stream_start = queue.stream_start.filter(|start| start.partition == id.index);
        let command = WindowCommand {
            target,
            term: replica.leadership().term,
            now_ms,
            start: queue.start(id.index).max(first_offset),
            cursor: stream_start.map(|start| GroupCursor {
                last_id: Some(EntryId {
                    ms: start.last_id.0,
                    position: start.last_id.1,
                }),
                is_requested: true,
                entries_read: start.entries_read,
            }),
            account: encode_account(queue.account),
            max_bytes: MAX_WINDOW_BYTES,
            lock_ms: rules.lock_ms,
            max_deliveries: rules.max_deliveries,
            has_dead_letters: rules.dead_letters.is_some(),
            worker: worker.cloned().unwrap_or_else(Worker::unnamed),
            change: Change::default(),
        };
        let led = Self {
            replica,
            command,
            first_offset,
            max_unfinished: rules.max_unfinished.map_or(i64::MAX, i64::from),
            is_share_group: !matches!(queue.kind, QueueKind::Message { .. }),
            counts_lapsed: catalog.store_version() >= LAPSED_VERSION,
        };
        led.check_leadership().map(|()| led)
    }

    /// Checks that this node still leads the partition. A partition that has left this replica looks empty, so trust a
    /// read only if this check succeeds afterwards.
    fn check_leadership(&self) -> Result<(), QueueError> {
        let now = self.replica.leadership();
        let has_moved = self
            .replica
            .view
            .moved
            .load()
            .contains(&self.command.target.partition());
        if !now.serves_here || now.term != self.command.term || has_moved {
            return Err(QueueError::NotLeader);
        }
        Ok(())
    }

    /// Calls `read` with the window, under the lock that all windows of the range share.
    pub fn with_window<T>(&self, read: impl FnOnce(&Window, &WindowTable) -> T) -> T {
        let table = self.replica.view.windows.lock();
        match table.get(self.command.target) {
            Some(window) => read(window, &table),
            None => read(&Window::new(&self.command), &table),
        }
    }

    /// Whether the window needs a command to update its deadlines: a lock or a delay has ended
    /// ([`Window::has_expired`]), or held records lack a deadline ([`Window::lacks_deadlines`]).
    pub fn has_expired(&self) -> bool {
        self.with_window(|window, _| {
            window.has_expired(self.command.term, self.command.now_ms) || window.lacks_deadlines(&self.command)
        })
    }

    /// Records that the worker has just requested records.
    pub fn note_seen(&self) {
        let WindowCommand {
            target, worker, now_ms, ..
        } = &self.command;
        if worker.is_listed {
            self.replica
                .view
                .windows
                .lock()
                .note_seen(*target, &[worker.key()], *now_ms);
        }
    }

    fn log(&self) -> Option<Arc<PartitionLog>> {
        self.replica
            .view
            .logs
            .lock()
            .get(&self.command.target.partition())
            .cloned()
    }

    /// The offsets that the partition's log covers, from its log start to its log end.
    pub fn stored(&self) -> std::ops::Range<i64> {
        let (start, end) = self.log().map(|log| log.bounds()).unwrap_or_default();
        start.0.max(self.first_offset)..end.0.max(self.first_offset)
    }

    /// Submits a change to the window, and returns a future for its result. Once this call has returned, changes that
    /// are submitted later are applied after this one.
    pub async fn submit(
        &self,
        change: Option<WindowChange>,
    ) -> Result<impl Future<Output = QueueResult<Changed>> + use<>, QueueError> {
        submit(
            &self.replica,
            WindowCommand {
                change: Change { kind: change },
                ..self.command.clone()
            },
        )
        .await
    }

    /// Submits a change to the window, and waits until it is applied. A change without an effect is not written to the
    /// Raft log, because idle clients send such changes again and again.
    pub async fn change(&self, mut change: Option<WindowChange>) -> QueueResult<Changed> {
        if matches!(change, Some(WindowChange::Claim(_))) {
            self.note_seen();
        }
        let is_new = self.with_window(|window, _| window.known(&self.command.worker).is_none());
        if self.has_no_effect(change.as_ref()) {
            // The change seems to have no effect, but confirm the leadership before skipping it. If another member has
            // become leader, this member's window may be outdated, and the change may have an effect after all.
            self.replica.range.read_barrier().await?;
            if self.has_no_effect(change.as_ref()) {
                return self.check_leadership().map(|()| Changed::default());
            }
        }
        if let Some(WindowChange::Reset(reset)) = &mut change {
            let stored = self.stored();
            reset.to = reset.to.clamp(stored.start, stored.end);
        }
        let response = self.submit(change).await?.await;
        if is_new {
            self.note_seen();
        }
        response
    }

    fn has_no_effect(&self, change: Option<&WindowChange>) -> bool {
        let is_known = || self.with_window(|window, _| window.known(&self.command.worker).is_some());
        let misses = |all: &Acknowledgements| self.with_window(|window, _| !window.awaits_any(all));
        match change {
            Some(WindowChange::EndSession(())) => !is_known(),
            Some(WindowChange::AddWorker(())) => is_known(),
            Some(WindowChange::Claim(claim)) if claim.is_forced => claim.ids.is_empty() && is_known(),
            Some(WindowChange::Claim(claim)) => is_known() && misses(&Acknowledgements::accept_ids(&claim.ids)),
            // A share consumer must get an error for records that it does not hold.
            Some(WindowChange::Acknowledge(all)) => self.command.worker.session.is_none() && misses(all),
            _ => false,
        }
    }

    /// Reads the records in the offset spans of `query`. The callback `more` may then select further records. It can
    /// run twice, and on a blocking thread.
    pub async fn read(
        &self,
        query: ReadRequest,
        more: impl Fn(&mut Selection) + Send + 'static,
    ) -> QueueResult<FoundRecords> {
        let mut response = FoundRecords::default();
        if let Some(log) = self.log() {
            let has_ids = self.command.worker.session.is_none();
            let select = move |disk| {
                let mut selection = Selection::new(log.clone(), query.limits, has_ids, disk);
                query.spans.iter().for_each(|span| selection.take(*span));
                more(&mut selection);
                selection.finish()
            };
            // A small read from memory takes less time than a change of threads.
            response = match select(DiskAccess::Avoid) {
                Ok(found) => found,
                Err(_) => {
                    let read = threads::blocking(move || select(DiskAccess::Wait));
                    read.await.map_err(|_| QueueError::Unreadable)??
                }
            };
        }
        self.check_leadership().map(|()| response)
    }

    pub fn inspect(&self, inspection: Inspection) -> QueueResult<InspectedWindow> {
        let stored = self.stored();
        let now_ms = self.command.now_ms;
        let mut response = self.with_window(|window, _| InspectedWindow {
            summary: summary(window, stored, now_ms),
            ..list(window, inspection, now_ms)
        });
        // This node does not know when workers last contacted the previous leader. So treat each worker as last seen no
        // earlier than the start of this node's leadership.
        let led_for = self
            .replica
            .view
            .windows
            .lock()
            .note_leadership(self.command.term)
            .elapsed();
        for known in &mut response.workers {
            known.seen_ms = known.seen_ms.max(now_ms - led_for.as_millis() as i64);
        }
        self.check_leadership().map(|()| response)
    }
}

/// Submits a command to this node's replica. The command is never forwarded, because it is based on the state that this
/// leader has seen.
pub(super) async fn submit(
    replica: &LocalRange,
    command: WindowCommand,
) -> Result<impl Future<Output = QueueResult<Changed>> + use<>, QueueError> {
    let applied = replica
        .range
        .submit(Payload::head(RangeCommand::Window(command).encode()))
        .await?;
    Ok(async {
        let response = QueuePartitionResponse::decode(applied.await?.response).map_err(|_| QueueError::Unknown)?;
        ChangeRequest::result(response)
    })
}

fn summary(window: &Window, stored: std::ops::Range<i64>, now_ms: i64) -> WindowSummary {
    let spans = &window.spans;
    let first_new = window.next.max(stored.start);
    let waiting = |offsets: std::ops::Range<i64>| {
        let states = [RecordState::Available, RecordState::Delayed].into_iter();
        let waiting = states.flat_map(|state| spans.in_state(state, offsets.clone()));
        waiting.map(|span| span.records()).sum::<i64>()
    };
    WindowSummary {
        start: window.first_unfinished(stored.start),
        next: window.next,
        waiting: (stored.end - first_new).max(0) + waiting(stored.start..first_new),
        lapsed: Some(window.lapsed + first_new - window.next + waiting(0..stored.start.min(window.next))),
        held: spans.count(RecordState::Held),
        unwritten: spans.dead(),
        archived: window.archived,
        workers: spans.workers().len() as i64,
        last_held: spans
            .in_state(RecordState::Held, ALL)
            .next_back()
            .and_then(|span| span.ids().next_back()),
        cursor: window.cursor,
        now_ms,
    }
}

/// Lists the window's workers and the records that they hold, as far as `inspection` selects them.
fn list(window: &Window, inspection: Inspection, now_ms: i64) -> InspectedWindow {
    let mut response = InspectedWindow::default();
    let mut left = inspection.records.min(MAX_RECORDS as u64) as i64;
    for mut span in window.spans.held_from(inspection.from) {
        if left == 0 {
            break;
        }
        let is_idle = (now_ms - span.delivered_ms).max(0) >= inspection.min_idle_ms;
        if is_idle && inspection.holder.is_none_or(|key| span.holder == Some(key)) {
            span.end = span.end.min(span.start + left);
            left -= span.records();
            response.spans.push(span);
        }
    }
    let workers = window.spans.workers();
    let keys: BTreeSet<u64> = if inspection.has_workers {
        workers.keys().copied().collect()
    } else {
        response.spans.iter().filter_map(|span| span.holder).collect()
    };
    response.workers = keys.iter().filter_map(|key| workers.get(key).cloned()).collect();
    response
}
