//! XPENDING, XINFO GROUPS and XINFO CONSUMERS.

use super::{StreamGroup, consumer, number, reserve};
use crate::call::RespCall;
use crate::decode::Command;
use crate::errors::RespError;
use crate::keys::Key;
use crate::reply::Reply;
use crate::stream::{StreamPartition, wait_for_leader};
use auth::topic_names::NameError;
use auth::{Action, access_rights};
use broker::queues::{Inspection, MAX_RECORDS, QueueAnswer, QueuePartition};
use cluster::catalog::Queue;
use connections::ResponsePermit;
use itertools::Itertools;
use partition_log::Offset;
use std::collections::HashMap;
use std::sync::Arc;

/// Approximate memory of a row in a reply.
const ROW_BYTES: usize = 512;

/// The groups of a stream that the caller may know, by name.
pub(crate) fn groups_of(call: &RespCall<'_>, stream: &StreamPartition) -> Result<Vec<Arc<Queue>>, RespError> {
    let view = call.shared.view();
    let rights = access_rights(&view, &call.peer.subject())?;
    let topic = &stream.topic;
    let groups = view
        .queues_of(topic.id)
        .filter(|queue| queue.share_database().is_none() && queue.partitions(topic).contains(&stream.index))
        .filter(|queue| rights.may_message_group(Action::Describe, topic, &queue.group));
    Ok(groups.sorted_by_key(|queue| &queue.group).cloned().collect())
}

/// XINFO GROUPS key
pub(crate) async fn xinfo_groups(
    call: &RespCall<'_>,
    command: &Command,
    permit: &mut ResponsePermit,
) -> Result<Reply, RespError> {
    let key = command.argument(2);
    let stream = StreamPartition::new(
        &Key::parse(key)?,
        call.topic(Action::Read, key)?.ok_or(NameError::Unknown)?,
    )?;
    let groups = groups_of(call, &stream)?;
    reserve(call, permit, groups.len() * ROW_BYTES).await;
    wait_for_leader(call, &stream.topic, stream.index).await?;
    let targets = groups
        .iter()
        .map(|queue| QueuePartition::new(queue, stream.index))
        .collect_vec();
    let answers = call.shared.broker.queues.inspect(&targets, Inspection::default()).await;
    let mut rows = Vec::with_capacity(groups.len());
    for (queue, answer) in groups.iter().zip(answers) {
        let summary = answer?.summary;
        rows.push(Reply::Map(vec![
            ("name", Reply::text(&*queue.group)),
            ("consumers", Reply::Int(summary.workers)),
            ("pending", Reply::Int(summary.held)),
            (
                "last-delivered-id",
                Reply::text(stream.ids().before(Offset(summary.next))),
            ),
            ("entries-read", Reply::Int(summary.next)),
            ("lag", Reply::Int(summary.waiting)),
        ]));
    }
    Ok(Reply::Array(rows))
}

/// The group with its consumers by name, and with its first pending entry.
async fn with_consumers(group: &StreamGroup<'_>, permit: &mut ResponsePermit) -> Result<QueueAnswer, RespError> {
    let consumers = group.inspect(Inspection::default()).await?.summary.workers;
    reserve(group.call, permit, consumers as usize * ROW_BYTES).await;
    let mut answer = group
        .inspect(Inspection {
            has_workers: true,
            records: 1,
            ..Inspection::default()
        })
        .await?;
    answer.workers.sort_by(|a, b| a.worker.name.cmp(&b.worker.name));
    Ok(answer)
}

/// XINFO CONSUMERS key group. A read without entries writes nothing, so `idle` is the same as `inactive`.
pub(crate) async fn xinfo_consumers(
    call: &RespCall<'_>,
    command: &Command,
    permit: &mut ResponsePermit,
) -> Result<Reply, RespError> {
    call.topic(Action::Read, command.argument(2))?
        .ok_or(NameError::Unknown)?;
    let group = StreamGroup::get(call, Action::Describe, command.argument(2), command.argument(3))?;
    let answer = with_consumers(&group, permit).await?;
    let rows = answer.workers.into_iter().map(|known| {
        let inactive_ms = (answer.summary.now_ms - known.active_ms).max(0);
        Reply::Map(vec![
            ("name", Reply::text(known.worker.name)),
            ("pending", Reply::Int(known.held)),
            ("idle", Reply::Int(inactive_ms)),
            ("inactive", Reply::Int(inactive_ms)),
        ])
    });
    Ok(Reply::Array(rows.collect()))
}

/// XPENDING key group, or the same with `[IDLE ms] start end count [consumer]`.
pub(crate) async fn xpending(
    call: &RespCall<'_>,
    command: &Command,
    permit: &mut ResponsePermit,
) -> Result<Reply, RespError> {
    let group = StreamGroup::get(call, Action::Describe, command.argument(1), command.argument(2))?;
    if command.len() == 3 {
        return with_consumers(&group, permit)
            .await
            .map(|answer| totals(&group, answer));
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
    let (from, to) = group
        .stream
        .ids()
        .range(command.argument(at), command.argument(at + 1))?;
    let holder = command
        .get(at + 3)
        .map(consumer)
        .transpose()?
        .map(|worker| worker.key());
    reserve(call, permit, count.min(MAX_RECORDS) * ROW_BYTES).await;
    let answer = group
        .inspect(Inspection {
            has_workers: false,
            records: count as u64,
            from: from.0,
            holder,
            min_idle_ms,
        })
        .await?;
    let names: HashMap<_, _> = answer
        .workers
        .iter()
        .map(|known| (Some(known.worker.key()), &*known.worker.name))
        .collect();
    let mut rows = Vec::new();
    for span in &answer.spans {
        rows.extend((span.start..span.end.min(to.0)).map(|offset| {
            Reply::Array(vec![
                group.id(offset),
                Reply::text(names.get(&span.holder).copied().unwrap_or_default()),
                Reply::Int((answer.summary.now_ms - span.delivered_ms).max(0)),
                Reply::Int(span.deliveries.into()),
            ])
        }));
    }
    if rows.len() == MAX_RECORDS && count > MAX_RECORDS {
        // The client would take a part for the whole.
        return Err(RespError::invalid(format!(
            "a reply lists at most {MAX_RECORDS} pending entries; ask for fewer"
        )));
    }
    Ok(Reply::Array(rows))
}

fn totals(group: &StreamGroup<'_>, answer: QueueAnswer) -> Reply {
    let Some((first, last)) = answer.spans.first().zip(answer.summary.last_held) else {
        return Reply::Array(vec![Reply::Int(0), Reply::Null, Reply::Null, Reply::NullArray]);
    };
    let holders = answer.workers.into_iter().filter(|known| known.held > 0);
    let holders = holders.map(|known| {
        Reply::Array(vec![
            Reply::text(known.worker.name),
            Reply::text(known.held.to_string()),
        ])
    });
    Reply::Array(vec![
        Reply::Int(answer.summary.held),
        group.id(first.start),
        group.id(last),
        Reply::Array(holders.collect()),
    ])
}
