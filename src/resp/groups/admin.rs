//! XGROUP: creates, repositions and destroys groups, and creates and deletes their consumers.

use super::info::with_consumers;
use super::{StreamGroup, consumer, find_stream, name, number};
use crate::call::RespCall;
use crate::declare::{create_stream, declare};
use crate::decode::Command;
use crate::errors::RespError;
use crate::id;
use crate::keys::shown;
use crate::reply::Reply;
use crate::session::unknown_subcommand;
use crate::stream::StreamPartition;
use auth::topic_names::NameError;
use auth::{Action, permissions_of};
use broker::entry_ids::{EntryId, successor};
use broker::queues::{GroupCursor, Reset};
use cluster::catalog::{CatalogCommand, Queue, QueueKind, QueueRules, StreamStart};
use itertools::Itertools;
use partition_log::Offset;
use ql::ErrorKind;
use ql::exec::{check_group_name, retry_without_leader};

pub(crate) async fn xgroup(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let subcommand = command.argument(1).to_ascii_lowercase();
    let key = command.argument(2);
    let group = || {
        call.topic(Action::Read, key)?.ok_or(NameError::Unknown)?;
        StreamGroup::get(call, Action::Read, key, command.argument(3))
    };
    match (subcommand.as_slice(), command.len()) {
        (b"create", 5..) => create(call, command).await,
        (b"destroy", 4) => destroy(call, command).await,
        (b"setid", 5..) => set_id(&group()?, command).await,
        (b"createconsumer", 5) => create_consumer(&group()?, command).await,
        (b"delconsumer", 5) => delete_consumer(&group()?, command).await,
        _ => Err(unknown_subcommand("XGROUP", command.argument(1))),
    }
}

/// XGROUP CREATECONSUMER key group consumer
async fn create_consumer(group: &StreamGroup<'_>, command: &Command) -> Result<Reply, RespError> {
    let worker = consumer(command.argument(4))?;
    let is_new = group
        .retry(|| group.queues().add_worker(&worker, group.target()))
        .await?;
    Ok(Reply::Int(is_new.into()))
}

/// XGROUP DELCONSUMER key group consumer. It discards the consumer's pending entries.
async fn delete_consumer(group: &StreamGroup<'_>, command: &Command) -> Result<Reply, RespError> {
    group.check_may_move(command.argument(2))?;
    let worker = consumer(command.argument(4))?;
    let consumers = with_consumers(group).await?.workers;
    if !consumers.iter().any(|known| known.worker.key() == worker.key()) {
        return Ok(Reply::Int(0));
    }
    let entry = group.call.begin_audit(audit_line(command, &group.stream))?;
    let removed = group
        .retry(|| group.queues().remove_worker(&worker, group.target()))
        .await;
    entry.finish(&removed, |_| true);
    removed.map(Reply::Int)
}

/// Where a group starts reading: the id and the options of XGROUP CREATE and XGROUP SETID.
struct GroupStart {
    /// The group starts after this id. `None` stands for `$`, the end of the stream.
    after: Option<EntryId>,
    entries_read: Option<i64>,
    makes_stream: bool,
}

impl GroupStart {
    fn parse(command: &Command) -> Result<Self, RespError> {
        let mut makes_stream = false;
        let mut entries_read = None;
        let mut at = 5;
        while let Some(option) = command.get(at) {
            match option.to_ascii_lowercase().as_slice() {
                b"mkstream" => makes_stream = true,
                b"entriesread" => {
                    at += 1;
                    entries_read = match number(command, at)? {
                        -1 => None,
                        count @ 0.. => Some(count),
                        _ => return Err(RespError::invalid("value for ENTRIESREAD must be positive or -1")),
                    };
                }
                _ => return Err(RespError::syntax()),
            }
            at += 1;
        }
        let id = Some(command.argument(4)).filter(|id| *id != b"$");
        Ok(Self {
            after: id.map(id::parse).transpose()?,
            entries_read,
            makes_stream,
        })
    }

    /// Returns the next offset that the group will read, and the same point in Redis's terms: the last delivered id and
    /// the number of entries read.
    async fn resolve(&self, call: &RespCall<'_>, stream: &StreamPartition) -> Result<(i64, GroupCursor), RespError> {
        let (next, last_id, offsets) = match self.after {
            Some(id) => {
                let (next, offsets) = stream.find(call, successor(id)).await?;
                (next, id, offsets)
            }
            None => {
                let (id, offsets) = stream.id_before(call, Offset::MAX).await?;
                (offsets.high_watermark, id, offsets)
            }
        };
        let cursor = GroupCursor {
            last_id: Some(last_id),
            is_requested: true,
            // Like Redis, limit ENTRIESREAD to the number of entries ever added.
            entries_read: self.entries_read.min(Some(offsets.high_watermark.0)),
        };
        Ok((next.0, cursor))
    }
}

/// XGROUP CREATE key group id, with or without MKSTREAM
async fn create(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let key = command.argument(2);
    let group = name(command.argument(3))?;
    check_group_name(group)?;
    let start = GroupStart::parse(command)?;
    if start.makes_stream && call.topic(Action::Read, key)?.is_none() {
        create_stream(call, key, None).await?;
    }
    let stream = find_stream(call, Action::Read, key, group)?.ok_or(NameError::Unknown)?;
    // Fail early for an existing group: each worker sends XGROUP CREATE when it starts, so this case is common.
    if StreamGroup::find(call, Action::Read, key, group.as_bytes())?.is_some() {
        return Err(ErrorKind::GroupExists(group.to_owned()).into());
    }
    // The topic may already have a named reader with the group's name. The new group would replace it, and the reader's
    // clients could miss messages. So this case needs the permission to move the group's offsets.
    if has_reader(call, &stream, group).await? {
        find_stream(call, Action::Move, key, group)?;
    }
    let mut starts = vec![0; stream.index as usize];
    let (next, cursor) = start.resolve(call, &stream).await?;
    starts.push(next);
    let partition = (stream.topic.partitions.len() > 1).then_some(stream.index);
    let queue = Queue {
        id: Default::default(),
        topic: stream.topic.id,
        group: group.into(),
        kind: QueueKind::Message {
            partition,
            rules: QueueRules::default(),
        },
        starts,
        stream_start: cursor.last_id.map(|id| StreamStart {
            partition: stream.index,
            last_id: (id.ms, id.position),
            entries_read: cursor.entries_read,
        }),
        account: permissions_of(&call.shared.view(), &call.peer.subject())?.account(),
    };
    declare(
        call,
        CatalogCommand::DefineQueue(Box::new(queue)),
        audit_line(command, &stream),
    )
    .await?;
    Ok(Reply::Simple("OK"))
}

async fn has_reader(call: &RespCall<'_>, stream: &StreamPartition, name: &str) -> Result<bool, ErrorKind> {
    let broker = &call.shared.broker;
    let committed_offsets = retry_without_leader(broker, || async {
        Ok(broker
            .committed_offsets
            .of_reader(stream.topic.database.into(), name)
            .await?)
    });
    Ok(committed_offsets
        .await?
        .into_iter()
        .any(|(id, _)| id.topic == stream.topic.id))
}

/// XGROUP DESTROY key group
async fn destroy(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let key = command.argument(2);
    call.topic(Action::Read, key)?.ok_or(NameError::Unknown)?;
    let Some(group) = StreamGroup::find(call, Action::Delete, key, command.argument(3))? else {
        return Ok(Reply::Int(0));
    };
    if group.queue.partitions(&group.stream.topic).len() > 1 {
        return Err(RespError::invalid(
            "the group reads all partitions of the topic; remove it with DROP GROUP in TessariQL",
        ));
    }
    declare(
        call,
        CatalogCommand::drop_queues([&group.queue]),
        audit_line(command, &group.stream),
    )
    .await?;
    Ok(Reply::Int(1))
}

/// XGROUP SETID key group id
async fn set_id(group: &StreamGroup<'_>, command: &Command) -> Result<Reply, RespError> {
    let call = group.call;
    group.check_may_move(command.argument(2))?;
    let (to, cursor) = GroupStart::parse(command)?.resolve(call, &group.stream).await?;
    let entry = call.begin_audit(audit_line(command, &group.stream))?;
    let reset = Reset {
        to,
        cursor: Some(cursor),
    };
    let changed = group
        .retry(|| async { group.queues().reset(vec![(group.target(), reset)]).await.remove(0) })
        .await;
    entry.finish(&changed, |_| true);
    changed.map(|_| Reply::Simple("OK"))
}

fn audit_line(command: &Command, stream: &StreamPartition) -> String {
    let rest = command.from(3).take(2).map(shown).join(" ");
    format!(
        "xgroup: {} {}/{} {rest}",
        shown(command.argument(1)),
        stream.topic.full_name(),
        stream.index
    )
}
