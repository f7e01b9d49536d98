//! XPENDING, XINFO GROUPS and XINFO CONSUMERS.

use super::{StreamGroup, consumer, number};
use crate::call::RespCall;
use crate::decode::Command;
use crate::errors::RespError;
use crate::id;
use crate::keys::Key;
use crate::reply::Reply;
use crate::stream::StreamPartition;
use auth::topic_names::NameError;
use auth::{Action, permissions_of};
use broker::PartitionOffsets;
use broker::entry_ids::EntryId;
use broker::queues::{InspectedWindow, Inspection, MAX_RECORDS, QueuePartition, WindowSummary};
use cluster::catalog::Queue;
use itertools::Itertools;
use partition_log::Offset;
use std::collections::HashMap;
use std::sync::Arc;

/// Approximate memory of a row in a reply.
const ROW_BYTES: usize = 512;

/// Those groups of the stream that the caller may describe, sorted by name.
pub(crate) fn groups_of(call: &RespCall<'_>, stream: &StreamPartition) -> Result<Vec<Arc<Queue>>, RespError> {
    let view = call.shared.view();
    let permissions = permissions_of(&view, &call.peer.subject())?;
    let topic = &stream.topic;
    let groups = view
        .queues_of(topic.id)
        .filter(|queue| queue.share_group_scope().is_none() && queue.partitions(topic).contains(&stream.index))
        .filter(|queue| permissions.may_message_group(Action::Describe, topic, &queue.group));
    Ok(groups.sorted_by_key(|queue| &queue.group).cloned().collect())
}

/// XINFO GROUPS key
pub(crate) async fn xinfo_groups(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let key = command.argument(2);
    let stream = StreamPartition::new(
        &Key::parse(key),
        call.topic(Action::Read, key)?.ok_or(NameError::Unknown)?,
    )?;
    let groups = groups_of(call, &stream)?;
    call.reserve(groups.len() * ROW_BYTES).await;
    let (newest_id, offsets) = stream.id_before(call, Offset::MAX).await?;
    let (oldest_id, _) = stream.id_before(call, offsets.log_start + 1).await?;
    let targets = groups
        .iter()
        .map(|queue| QueuePartition::new(queue, stream.index))
        .collect_vec();
    let responses = call.shared.broker.queues.inspect(&targets, Inspection::default()).await;
    let mut rows = Vec::with_capacity(groups.len());
    for (queue, response) in groups.iter().zip(responses) {
        let summary = response?.summary;
        let last_id = match summary.cursor.last_id {
            Some(id) => id,
            None => stream.id_before(call, Offset(summary.next)).await?.0,
        };
        // In a group with an acknowledgement deadline, entries that miss the deadline are delivered again. Redis's
        // formula for the lag would not count them. For such a group, report the number of entries that wait for
        // delivery as the lag.
        let lag = match call.shared.view().queue_rules(queue).lock_ms {
            Some(_) => Some(summary.waiting),
            None => estimate_lag(&summary, last_id, offsets, [oldest_id, newest_id]),
        };
        rows.push(Reply::Map(vec![
            ("name", Reply::text(&*queue.group)),
            ("consumers", Reply::Int(summary.workers)),
            ("pending", Reply::Int(summary.held)),
            ("last-delivered-id", last_id.into()),
            (
                "entries-read",
                entries_read(&summary, offsets).map_or(Reply::Null, Reply::Int),
            ),
            ("lag", lag.map_or(Reply::Null, Reply::Int)),
        ]));
    }
    Ok(Reply::Array(rows))
}

/// The count of a group, without the gap that giving up a range leaves. One from a client does not have the gap.
fn entries_read(summary: &WindowSummary, offsets: PartitionOffsets) -> Option<i64> {
    let gap = offsets.behind_gap(Offset(0)).0;
    let count = summary.cursor.entries_read?;
    Some(if count < gap { count } else { count - gap })
}

/// The lag as Redis reports it. The lag is unknown if the group was positioned in the middle of the stream without
/// ENTRIESREAD.
fn estimate_lag(
    summary: &WindowSummary,
    last_id: EntryId,
    offsets: PartitionOffsets,
    [oldest_id, newest_id]: [EntryId; 2],
) -> Option<i64> {
    let length = offsets.high_watermark - offsets.log_start;
    match entries_read(summary, offsets) {
        _ if length == 0 || last_id < oldest_id => Some(length),
        // The lag is the stream's end minus the entries read. The group may have read beyond the high watermark since
        // that was fetched. Its next offset then serves as the end, so that the lag is not negative.
        Some(count) => Some(offsets.high_watermark.0.max(summary.next) - offsets.behind_gap(Offset(0)).0 - count),
        None if last_id == newest_id => Some(0),
        None => (last_id == oldest_id).then_some(length - 1),
    }
}

/// Inspects the group. The result has its consumers, sorted by name, and its first pending entry.
pub(super) async fn with_consumers(group: &StreamGroup<'_>) -> Result<InspectedWindow, RespError> {
    let consumers = group.inspect(Inspection::default()).await?.summary.workers;
    group.call.reserve(consumers as usize * ROW_BYTES).await;
    let mut response = group
        .inspect(Inspection {
            has_workers: true,
            records: 1,
            ..Inspection::default()
        })
        .await?;
    response.workers.sort_by(|a, b| a.worker.name.cmp(&b.worker.name));
    Ok(response)
}

/// XINFO CONSUMERS key group.
pub(crate) async fn xinfo_consumers(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    call.topic(Action::Read, command.argument(2))?
        .ok_or(NameError::Unknown)?;
    let group = StreamGroup::get(call, Action::Describe, command.argument(2), command.argument(3))?;
    let response = with_consumers(&group).await?;
    let rows = response.workers.into_iter().map(|known| {
        let since = |then_ms: i64| (response.summary.now_ms - then_ms).max(0);
        Reply::Map(vec![
            ("name", Reply::text(known.worker.name)),
            ("pending", Reply::Int(known.held)),
            ("idle", Reply::Int(since(known.seen_ms))),
            ("inactive", Reply::Int(known.active_ms.map_or(-1, since))),
        ])
    });
    Ok(Reply::Array(rows.collect()))
}

/// `XPENDING key group`, optionally followed by `[IDLE ms] start end count [consumer]`.
pub(crate) async fn xpending(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let group = StreamGroup::get(call, Action::Describe, command.argument(1), command.argument(2))?;
    if command.len() == 3 {
        return with_consumers(&group).await.map(totals);
    }
    let (min_idle_ms, at) = if command.argument(3).eq_ignore_ascii_case(b"idle") {
        (number(command, 4)?, 5)
    } else {
        (0, 3)
    };
    let count = number(command, at + 2)?.max(0) as usize;
    if command.len() > at + 4 {
        return Err(RespError::syntax());
    }
    let from = id::parse_start(command.argument(at))?;
    let to = id::parse_end(command.argument(at + 1))?;
    let holder = command
        .get(at + 3)
        .map(consumer)
        .transpose()?
        .map(|worker| worker.key());
    call.reserve(count.min(MAX_RECORDS) * ROW_BYTES).await;
    let response = group
        .inspect(Inspection {
            has_workers: false,
            records: count as u64,
            from,
            holder,
            min_idle_ms,
        })
        .await?;
    let names: HashMap<_, _> = response
        .workers
        .iter()
        .map(|known| (Some(known.worker.key()), &*known.worker.name))
        .collect();
    let mut rows = Vec::new();
    for span in &response.spans {
        rows.extend(span.ids().take_while(|id| *id < to).map(|id| {
            Reply::Array(vec![
                id.into(),
                Reply::text(names.get(&span.holder).copied().unwrap_or_default()),
                Reply::Int((response.summary.now_ms - span.delivered_ms).max(0)),
                Reply::Int(span.deliveries.into()),
            ])
        }));
    }
    if rows.len() == MAX_RECORDS && count > MAX_RECORDS {
        // Fail instead of truncating the list, because the client would assume that the list is complete.
        return Err(RespError::invalid(format!(
            "a reply lists at most {MAX_RECORDS} pending entries; ask for fewer"
        )));
    }
    Ok(Reply::Array(rows))
}

fn totals(response: InspectedWindow) -> Reply {
    let first = response.spans.first().and_then(|span| span.ids().next());
    let Some((first, last)) = first.zip(response.summary.last_held) else {
        return Reply::Array(vec![Reply::Int(0), Reply::Null, Reply::Null, Reply::NullArray]);
    };
    let holders = response.workers.into_iter().filter(|known| known.held > 0);
    let holders = holders.map(|known| {
        Reply::Array(vec![
            Reply::text(known.worker.name),
            Reply::text(known.held.to_string()),
        ])
    });
    Reply::Array(vec![
        Reply::Int(response.summary.held),
        first.into(),
        last.into(),
        Reply::Array(holders.collect()),
    ])
}
