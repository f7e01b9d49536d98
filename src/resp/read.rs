//! Reads that never block: XLEN, XRANGE, XREVRANGE, XINFO, EXISTS, TYPE.
//!
//! As in Redis, a missing topic reads as an empty stream. This applies only if the client's permissions allow it to
//! learn that the topic does not exist.

use super::call::RespCall;
use super::decode::Command;
use super::errors::RespError;
use super::groups;
use super::id;
use super::keys::Key;
use super::number::integer;
use super::reply::Reply;
use super::session::unknown_subcommand;
use super::stream::{EncodedEntries, EntryRange, StreamPartition, wait_for_leader};
use super::table::CommandKind;
use auth::Action;
use auth::topic_names::NameError;
use broker::{OffsetQuery, PartitionQuery};
use partition_log::Offset;

/// EXISTS key ..: the number of existing keys.
pub(crate) async fn exists(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let mut count = 0;
    for key in command.from(1) {
        count += i64::from(key_exists(call, key)?);
        tokio::task::consume_budget().await;
    }
    Ok(Reply::Int(count))
}

/// TYPE key.
pub(crate) fn kind(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let is_present = key_exists(call, command.argument(1))?;
    Ok(Reply::Simple(if is_present { "stream" } else { "none" }))
}

fn key_exists(call: &RespCall<'_>, raw: &[u8]) -> Result<bool, RespError> {
    let key = Key::parse(raw);
    let topic = call.topic(Action::Describe, raw)?;
    Ok(topic.is_some_and(|topic| key.partition_of(&topic).is_ok()))
}

/// `XLEN key`: the number of entries. If the key names a topic without a partition, returns the sum over all
/// partitions.
pub(crate) async fn xlen(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let raw = command.argument(1);
    let key = Key::parse(raw);
    let Some(topic) = call.topic(Action::Read, raw)? else {
        return Ok(Reply::Int(0));
    };
    let indexes = match key.partition_of(&topic)? {
        Some(index) => index..index + 1,
        None => 0..topic.partitions.len() as u32,
    };
    let mut queries = Vec::with_capacity(indexes.len());
    for index in indexes.clone() {
        wait_for_leader(&call.shared.broker, &topic, index).await?;
        queries.push(PartitionQuery::new(&topic, index, OffsetQuery::Offsets));
    }
    let mut length = 0;
    for (index, result) in indexes.zip(call.shared.broker.queries.query_offsets(queries).await) {
        let offsets = result?.offsets;
        let topic = topic.clone();
        let stream = StreamPartition { topic, index };
        length += stream.count(call, offsets.log_start..offsets.high_watermark).await?;
    }
    Ok(Reply::Int(length))
}

/// XRANGE key start end [COUNT n], and XREVRANGE key end start [COUNT n].
pub(crate) async fn xrange(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let backwards = call.row.kind == CommandKind::Xrevrange;
    let part = |at| command.argument(at);
    let key = Key::parse(part(1));
    let (start, end) = if backwards {
        (part(3), part(2))
    } else {
        (part(2), part(3))
    };
    let count = match command.len() {
        4 => usize::MAX,
        6 if part(4).eq_ignore_ascii_case(b"count") => count(part(5))?,
        _ => return Err(RespError::syntax()),
    };
    let topic = call.topic(Action::Read, part(1))?;
    let stream = topic.map(|topic| StreamPartition::new(&key, topic)).transpose()?;
    let min_id = id::parse_start(start)?;
    let end_id = id::parse_end(end)?;
    let Some(stream) = stream else {
        return Ok(Reply::Array(Vec::new()));
    };
    if count == 0 {
        return Ok(Reply::NullArray);
    }
    let (to, now) = stream.find(call, end_id).await?;
    let from = stream
        .lower_bound(&call.shared.broker, min_id)
        .await?
        .max(now.log_start);
    let bytes = call.reply_bytes();
    let span = EntryRange {
        from,
        to,
        min_id,
        count,
        bytes,
        // A client can't ask for less than one entry.
        first_whole: count == 1 && call.exec_bytes.is_none(),
    };
    let taken = if backwards {
        stream.read_last_entries(call, span).await?
    } else {
        stream.read_entries(call, span, 0).await?
    };
    if taken.is_cut {
        call.peer.check_load()?;
        // Fail instead of truncating the range, because the client would assume that it is complete.
        return Err(RespError::invalid(format!(
            "the entries of this range exceed the {bytes} bytes that a reply may have; read fewer with COUNT"
        )));
    }
    let mut out = Vec::with_capacity(taken.size() + 16);
    if backwards {
        taken.write_backwards(&mut out);
    } else {
        taken.write(&mut out);
    }
    Ok(Reply::Written(out))
}

/// Parses the argument of COUNT. Negative numbers mean 0.
pub(crate) fn count(text: &[u8]) -> Result<usize, RespError> {
    let number = integer(text).ok_or_else(|| RespError::invalid("value is not an integer or out of range"))?;
    Ok(usize::try_from(number.max(0)).unwrap_or(usize::MAX))
}

/// XINFO STREAM key, and the subcommands about groups.
pub(crate) async fn xinfo(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let subcommand = command.argument(1);
    match (subcommand.to_ascii_lowercase().as_slice(), command.len()) {
        (b"stream", 3) => {}
        (b"stream", 4..) => {
            return Err(RespError::invalid(
                "XINFO STREAM .. FULL is not supported; read the entries with XRANGE",
            ));
        }
        (b"groups", 3) => return Box::pin(groups::xinfo_groups(call, command)).await,
        (b"consumers", 4) => return Box::pin(groups::xinfo_consumers(call, command)).await,
        _ => return Err(unknown_subcommand("XINFO", subcommand)),
    }
    let raw = command.argument(2);
    let topic = call.topic(Action::Read, raw)?.ok_or(NameError::Unknown)?;
    let stream = StreamPartition::new(&Key::parse(raw), topic)?;
    let (last_id, now) = stream.id_before(call, Offset::MAX).await?;
    let start = now.log_start;
    let end = now.high_watermark;
    let length = stream.count(call, start..end).await?;
    let one = EntryRange {
        from: start,
        to: end,
        min_id: id::MIN,
        count: 1,
        bytes: call.reply_bytes(),
        first_whole: true,
    };
    let first = stream.read_entries(call, one, 0).await?;
    let from = stream.start_of_last(call, start..end, 1).await?;
    let last = stream
        .read_entries(call, EntryRange { from, ..one }, first.size())
        .await?;
    let shown = |entry: EncodedEntries| entry.first().map(<[u8]>::to_vec).map_or(Reply::Null, Reply::Written);
    let facts = [
        ("length", Reply::Int(length)),
        // These describe Redis's memory layout, but clients expect them.
        ("radix-tree-keys", Reply::Int(0)),
        ("radix-tree-nodes", Reply::Int(0)),
        ("last-generated-id", last_id.into()),
        // `max-deleted-entry-id` is always `0-0`: in Redis only XDEL changes it, and XDEL is not supported here.
        ("max-deleted-entry-id", id::MIN.into()),
        ("entries-added", Reply::Int(end - now.behind_gap(Offset(0)))),
        ("recorded-first-entry-id", first.first_id.unwrap_or(id::MIN).into()),
        // Redis's idempotent XADD is not supported.
        ("idmp-duration", Reply::Int(0)),
        ("idmp-maxsize", Reply::Int(0)),
        ("pids-tracked", Reply::Int(0)),
        ("iids-tracked", Reply::Int(0)),
        ("iids-added", Reply::Int(0)),
        ("iids-duplicates", Reply::Int(0)),
        ("groups", Reply::Int(groups::groups_of(call, &stream)?.len() as i64)),
        ("first-entry", shown(first)),
        ("last-entry", shown(last)),
    ];
    Ok(Reply::Map(facts.into()))
}
