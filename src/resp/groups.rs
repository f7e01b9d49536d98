//! Redis consumer groups, which are the queues of [`broker::queues`]. A pending entry is a record that a worker has
//! acquired and not yet acknowledged.

mod admin;
mod claim;
mod info;
mod read;

pub(crate) use admin::xgroup;
pub(crate) use claim::{xautoclaim, xclaim};
pub(crate) use info::{groups_of, xinfo_consumers, xinfo_groups, xpending};
pub(crate) use read::xreadgroup;

use crate::call::RespCall;
use crate::decode::Command;
use crate::entries;
use crate::entry_memory::{Allowance, EncodeError, are_light};
use crate::errors::{ErrorWord, RespError};
use crate::id;
use crate::keys::{Key, shown};
use crate::number::integer;
use crate::reply::Reply;
use crate::stream::{SMALL_READ_BYTES, StreamPartition};
use auth::Action;
use broker::entry_ids::EntryId;
use broker::queues::{
    Acknowledgements, Claim, InspectedWindow, Inspection, MAX_RECORDS, MAX_WORKER_NAME, QueueError, QueuePartition,
    QueueResult, Queues, Records, Worker,
};
use cluster::catalog::Queue;
use ql::exec::{check_writable, retry_without_leader};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// How many bytes of stored batches to read with one request to a partition's leader.
const READ_BYTES: usize = 1 << 20;

/// A Redis consumer group with its stream. The caller's permission to use the group is already checked.
struct StreamGroup<'c> {
    call: &'c RespCall<'c>,
    stream: StreamPartition,
    queue: Arc<Queue>,
}

/// Finds the stream that `key` names. Returns `None` if it does not exist. Fails unless the caller may read the stream
/// and do `action` with the group.
fn find_stream(
    call: &RespCall<'_>,
    action: Action,
    key: &[u8],
    group: &str,
) -> Result<Option<StreamPartition>, RespError> {
    let Some(topic) = call.topic(Action::Read, key)? else {
        return Ok(None);
    };
    let view = call.shared.view();
    let permissions = auth::permissions_of(&view, &call.peer.subject())?;
    if !permissions.may_message_group(action, &topic, group) {
        return Err(call.refuse(action, &permissions.refused_group(action, &shown(group.as_bytes()))));
    }
    if action != Action::Describe {
        check_writable(&call.shared.broker)?;
    }
    StreamPartition::new(&Key::parse(key), topic).map(Some)
}

/// Whether the local catalog has the group, and allows the caller to consume from it.
pub(crate) fn knows_group(call: &RespCall<'_>, key: &[u8], group: &[u8]) -> bool {
    matches!(StreamGroup::find(call, Action::Read, key, group), Ok(Some(_)))
}

fn name(text: &[u8]) -> Result<&str, RespError> {
    std::str::from_utf8(text).map_err(|_| RespError::invalid("the names of groups and consumers must be UTF-8"))
}

fn consumer(text: &[u8]) -> Result<Worker, RespError> {
    if !(1..=MAX_WORKER_NAME).contains(&text.len()) {
        return Err(RespError::invalid(format!(
            "a consumer's name must have 1 to {MAX_WORKER_NAME} bytes"
        )));
    }
    Ok(Worker {
        name: name(text)?.to_owned(),
        session: None,
        is_listed: true,
    })
}

/// Parses the argument at index `at` as an integer.
fn number(command: &Command, at: usize) -> Result<i64, RespError> {
    integer(command.get(at).ok_or_else(RespError::syntax)?)
        .ok_or_else(|| RespError::invalid("value is not an integer or out of range"))
}

impl<'c> StreamGroup<'c> {
    /// `None` if the stream or the group does not exist.
    fn find(call: &'c RespCall<'c>, action: Action, key: &[u8], group: &[u8]) -> Result<Option<Self>, RespError> {
        let group = name(group)?;
        let Some(stream) = find_stream(call, action, key, group)? else {
            return Ok(None);
        };
        let view = call.shared.view();
        let mut queues = view.message_queues(stream.topic.id, group);
        let queue = queues
            .find(|queue| queue.partitions(&stream.topic).contains(&stream.index))
            .cloned();
        Ok(queue.map(|queue| Self { call, stream, queue }))
    }

    /// Like [`Self::find`], but returns a `NOGROUP` error if the stream or the group does not exist.
    fn get(call: &'c RespCall<'c>, action: Action, key: &[u8], group: &[u8]) -> Result<Self, RespError> {
        Self::find(call, action, key, group)?.ok_or_else(|| {
            let why = format!("No such key '{}' or consumer group '{}'", shown(key), shown(group));
            RespError::new(ErrorWord::NoGroup, why)
        })
    }

    fn queues(&self) -> &Queues {
        &self.call.shared.broker.queues
    }

    /// Reserves the memory to load batches of the stream. `before` is the size of the reply so far.
    /// Fails if the command may load no more.
    async fn reserve_load(&self, before: usize) -> Result<(), RespError> {
        self.call.peer.check_load()?;
        self.call
            .reserve(before + self.stream.load_bytes(self.call, SMALL_READ_BYTES))
            .await;
        Ok(())
    }

    fn target(&self) -> QueuePartition {
        QueuePartition::new(&self.queue, self.stream.index)
    }

    /// Runs `request`, and retries it while the range elects a leader, because Redis consumers do not expect transient
    /// errors.
    async fn retry<T, F: Future<Output = QueueResult<T>>>(&self, request: impl Fn() -> F) -> Result<T, RespError> {
        let attempt = || async {
            match request().await {
                Err(error) if error != QueueError::Dropped => Err(error.into()),
                ended => Ok(ended),
            }
        };
        Ok(retry_without_leader(&self.call.shared.broker, attempt).await??)
    }

    /// Claims pending entries for `worker`, and returns the ids of the entries that it received.
    async fn take_over(&self, worker: &Worker, claim: Claim) -> Result<Vec<EntryId>, RespError> {
        let spans = self
            .retry(|| self.queues().claim(worker, self.target(), claim.clone()))
            .await?;
        Ok(spans.iter().flat_map(|span| span.ids()).collect())
    }

    async fn inspect(&self, inspection: Inspection) -> Result<InspectedWindow, RespError> {
        self.retry(|| async { self.queues().inspect(&[self.target()], inspection).await.remove(0) })
            .await
    }

    /// Acknowledges these entries, and returns how many of them were pending.
    async fn accept(&self, ids: &[EntryId]) -> Result<i64, RespError> {
        let mut count = 0;
        for ids in ids.chunks(MAX_RECORDS) {
            let accept = || {
                self.queues()
                    .acknowledge(self.target(), Acknowledgements::accept_ids(ids))
            };
            count += self.retry(accept).await?;
        }
        Ok(count)
    }

    /// Checks that the caller may move the group's offsets. That permission is needed to skip or discard entries, or to
    /// have finished entries delivered again.
    fn check_may_move(&self, key: &[u8]) -> Result<(), RespError> {
        find_stream(self.call, Action::Move, key, &self.queue.group).map(drop)
    }
}

/// Records from a queue, encoded as stream entries.
struct Encoded {
    /// Each encoded entry with its id.
    entries: Vec<(EntryId, Vec<u8>)>,
    bytes: usize,
    /// The offsets that were left out because of the size limit.
    rest: Vec<Range<i64>>,
}

/// Encodes records as entries, and stops once the reply is full. `before` is the size of the reply so far.
async fn encode(call: &RespCall<'_>, records: Records, before: usize) -> Result<Encoded, RespError> {
    let max_bytes = call.reply_bytes() - before;
    let used = before + records.bytes();
    let is_light = are_light(&records.batches);
    call.encode_entries(used, is_light, move |allowance| {
        encode_within(&records, max_bytes, allowance)
    })
    .await
}

fn encode_within(records: &Records, max_bytes: usize, allowance: Allowance) -> Result<Encoded, EncodeError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    let mut failure = None;
    let mut needed = 0;
    let reserve = |bytes| {
        needed = bytes;
        bytes <= allowance.decompression
    };
    let rest = records.visit_within(reserve, |found| {
        if bytes >= max_bytes {
            return ControlFlow::Break(());
        }
        let fits = allowance.check_entries(bytes + entries::max_size(&found.record));
        let id = match fits.and_then(|()| Ok(id::of_record(found.id_ms, found.record.offset)?)) {
            Ok(id) => id,
            Err(error) => {
                failure = Some(error);
                return ControlFlow::Break(());
            }
        };
        let mut entry = Vec::new();
        entries::write(&found.record, found.header.is_documents(), &id::text(id), &mut entry);
        bytes += entry.len();
        entries.push((id, entry));
        ControlFlow::Continue(())
    });
    let rest = rest.map_err(RespError::from)?;
    if needed > allowance.decompression && bytes < max_bytes && !rest.is_empty() {
        return Err(EncodeError::Decompression(needed));
    }
    failure.map_or(Ok(Encoded { entries, bytes, rest }), Err)
}

/// XACK key group id ..
pub(crate) async fn xack(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let Some(group) = StreamGroup::find(call, Action::Read, command.argument(1), command.argument(2))? else {
        return Ok(Reply::Int(0));
    };
    let ids = command.from(3).map(id::parse).collect::<Result<Vec<_>, _>>()?;
    group.accept(&ids).await.map(Reply::Int)
}
