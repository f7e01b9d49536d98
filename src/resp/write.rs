//! XADD and XTRIM.

use super::call::{RespCall, RespContext, RespPeer};
use super::declare::create_stream;
use super::decode::Command;
use super::dispatch::Request;
use super::errors::RespError;
use super::keys::Key;
use super::reply::Reply;
use super::stream::StreamPartition;
use super::trim::Trim;
use auth::Action;
use auth::AuditEntry;
use auth::topic_names::NameError;
use broker::entry_ids::entry_id;
use broker::{AppendError, Appended, Broker, DeleteError};
use cluster::raft::ProposeError;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use partition_log::Offset;
use ql::exec::{DocumentBatches, EncodedMessage, check_writable, too_large};
use ql::json::byte_name;
use ql::{ErrorKind, Object, Value};
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::PartitionId;

/// A validated and encoded entry, ready to be appended.
pub(crate) struct PreparedEntry {
    stream: StreamPartition,
    message: EncodedMessage,
    /// The trim to apply after the append.
    trim: Option<Trim>,
    /// The audit log entry for the trim. A producer typically sends the same trim with every XADD, so a connection logs
    /// it only the first time. `None` for the repeats.
    audit: Option<AuditEntry>,
}

/// An XADD that has been checked. It appends nothing if it is refused, or if it has NOMKSTREAM and no topic.
pub(crate) type Xadd = Result<Option<PreparedEntry>, RespError>;

/// XADD key [NOMKSTREAM] [trim] * field value ..: validates and encodes a message, as CREATE does.
pub(crate) async fn xadd(peer: &RespPeer, request: &Request) -> Xadd {
    let call = request.admit(peer)?;
    let command = &request.command;
    let catalog = call.shared.broker.catalog();
    let version = catalog.view().version();
    let prepared = prepare(&call, command).await;
    // Redis clients do not retry a refused XADD, so a refusal must not be based on an outdated catalog. Before
    // refusing, take a read barrier, and validate the command again if the catalog has changed.
    if matches!(prepared, Ok(Some(_))) || Box::pin(catalog.confirm()).await?.version() == version {
        return prepared;
    }
    prepare(&call, command).await
}

async fn prepare(call: &RespCall<'_>, command: &Command) -> Xadd {
    let peer = call.peer;
    let raw = command.argument(1);
    let key = Key::parse(raw);
    let mut at = 2;
    let mut declared_only = false;
    let mut trim = None;
    loop {
        match command.argument(at).to_ascii_lowercase().as_slice() {
            b"nomkstream" => {
                declared_only = true;
                at += 1;
            }
            b"maxlen" | b"minid" if trim.is_none() => {
                let (clause, next) = Trim::parse(command, at)?;
                trim = Some(clause);
                at = next;
            }
            b"maxlen" | b"minid" | b"keepref" | b"delref" | b"acked" => return Err(RespError::syntax()),
            b"*" => break,
            _ => return Err(RespError::invalid("the store assigns the ids: use * as the id of XADD")),
        }
    }
    let fields = command.from(at + 1);
    if fields.len() == 0 || !fields.len().is_multiple_of(2) {
        return Err(RespError::wrong_arity("xadd"));
    }
    let topic = match call.topic(Action::Write, raw)? {
        Some(topic) => topic,
        None if declared_only => return Ok(None),
        None => {
            let max_topics = call.shared.config.auto_create_limit.ok_or(NameError::Unknown)?;
            // Validate the command first, so that a refused command does not create a topic.
            object(command.from(at + 1))?;
            if trim.is_some() {
                call.topic(Action::Delete, raw)?;
            }
            Box::pin(create_stream(call, raw, Some(max_topics))).await?;
            call.topic(Action::Write, raw)?.ok_or(NameError::Unknown)?
        }
    };
    let partition = match trim {
        None => key.partition_of(&topic)?,
        // An XADD with a trim clause also needs the permission to delete. Its key must stand for a single partition: a
        // trim removes the oldest entries, and entries are ordered only within a partition.
        Some(trim) => {
            call.topic(Action::Delete, raw)?;
            trim.check(&topic)?;
            Some(key.stream_of(&topic)?)
        }
    };
    let limit = call.shared.writer.max_message_bytes(&topic);
    if min_json_bytes(command.from(at + 1)) > limit {
        return Err(too_large(&topic, limit).into());
    }
    let (value, names, byte_names) = object(fields)?;
    let writer = &call.shared.writer;
    let message = writer.prepare(&topic, partition, value, names, byte_names).await?;
    let index = message.partition;
    let stream = StreamPartition { topic, index };
    let event = |trim: &Trim| (peer.subject().user_id(), stream.partition(), trim.max_length());
    let audit = trim
        .filter(|trim| peer.logged.is_new(event(trim)))
        .map(|trim| {
            call.begin_audit(audit_line("xadd", &stream, &trim))
                .inspect_err(|_| peer.logged.forget(event(&trim)))
        })
        .transpose()?;
    Ok(Some(PreparedEntry {
        stream,
        message,
        trim,
        audit,
    }))
}

/// Appends entries. On return, their order among the connection's appends is fixed. The future resolves with a reply
/// for each command, once the entries are durable and the trims are done. Entries for one partition are stored
/// atomically, with consecutive offsets.
pub(crate) async fn append(shared: &Arc<RespContext>, commands: Vec<Xadd>) -> BoxFuture<'static, Vec<Reply>> {
    let mut batches = DocumentBatches::default();
    let mut entries = commands.iter().flatten().flatten();
    let added = entries.try_for_each(|entry| batches.add(&entry.stream.topic, &entry.message));
    let (mut batches, locations) = match added.and_then(|()| batches.build()) {
        Ok(built) => built,
        Err(error) => {
            let refusals = commands.iter().map(|_| RespError::from(error.clone()).into());
            return ready(refusals.collect()).boxed();
        }
    };
    // Free the encoded messages, which the batches have copied.
    let strip = |entry: PreparedEntry| (entry.stream, entry.trim, entry.audit);
    let commands = Vec::from_iter(commands.into_iter().map(|command| Ok(command?.map(strip))));
    shared.broker.recompressor.compress_built(&mut batches).await;
    let stored = shared.broker.appender.append(batches).await;
    let shared = shared.clone();
    Box::pin(async move {
        let stored = stored.await;
        let mut results = locations.into_iter().map(|(batch, index)| {
            let mut appended = stored[batch].clone()?;
            appended.base_offset += index;
            Ok::<_, AppendError>(appended)
        });
        let mut trims = Vec::new();
        let reply = |command: Result<Option<_>, RespError>| {
            let entry = command?.and_then(|entry| Some((entry, results.next()?)));
            let Some(((stream, trim, audit), appended)) = entry else {
                return Ok(Reply::Null);
            };
            // Write the XADD's trim clause to the audit log even if the append failed. A connection logs each trim
            // clause only at its first use, so the client's retry would otherwise trim without a trace in that log.
            if let Some(entry) = audit {
                AuditEntry::finish(entry, &appended, |_| true);
            }
            let appended = appended.map_err(ErrorKind::from)?;
            trims.extend(Option::map(trim, |trim| (stream, trim, appended)));
            Ok(entry_id(appended.id_ms, appended.base_offset).into())
        };
        let replies = commands.into_iter().map(reply);
        let replies = replies.map(|reply| reply.unwrap_or_else(Reply::Refused)).collect();
        if !trims.is_empty() {
            Box::pin(trim_after_append(&shared.broker, trims)).await;
        }
        replies
    })
}

/// Applies the trim clauses of XADDs whose entries were just appended, with one trim for each stream. The entries are
/// already stored, so a failed trim does not fail their XADD. The next XADD with a trim clause makes up for it.
async fn trim_after_append(broker: &Broker, trims: Vec<(StreamPartition, Trim, Appended)>) {
    let mut starts: BTreeMap<PartitionId, (StreamPartition, Offset)> = BTreeMap::new();
    for (stream, trim, appended) in trims {
        // Each trim continues where the one before it has ended, because LIMIT applies to each command.
        let from = match starts.get(&stream.partition()) {
            Some((_, start)) => *start,
            None => trim.current_start(broker, &stream, appended.log_start).await,
        };
        let end = appended.base_offset + 1;
        match trim.start(broker, &stream, from..end).await {
            Ok(Some(to)) if to - from >= trim.min_entries() => {
                if trim.keeps_enough(broker, &stream, to..end).await {
                    starts.insert(stream.partition(), (stream, to));
                }
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "a stream could not be trimmed");
                // Looking up the new log start offset failed, perhaps because a leader is being elected. Skip the
                // remaining trims, because each of their lookups could wait for that election again.
                break;
            }
        }
    }
    for (stream, to) in starts.into_values() {
        if let Err(error) = broker.deleter.delete_below(stream.partition(), to).await {
            tracing::debug!(error = %RespError::from(error), "a stream could not be trimmed");
        }
    }
}

fn audit_line(command: &str, stream: &StreamPartition, trim: &Trim) -> String {
    format!(
        "{command}: {}/{} {}",
        stream.topic.full_name(),
        stream.index,
        trim.threshold()
    )
}

/// Minimum size of these fields as a JSON object, without escapes.
fn min_json_bytes<'a>(fields: impl ExactSizeIterator<Item = &'a [u8]>) -> usize {
    // Each name and each value needs two quotes and a colon, comma or closing brace. The 1 is the opening brace.
    let around = 1 + 3 * fields.len();
    fields.map(<[u8]>::len).sum::<usize>() + around
}

/// Builds an object from `fields`, in which names and values alternate. A value becomes a string, or bytes if it is not
/// UTF-8. A name that is not UTF-8 is encoded as text by `byte_name`. Also returns all names in order, and the
/// encoded ones.
fn object<'a>(mut fields: impl Iterator<Item = &'a [u8]>) -> Result<(Object, Vec<String>, Vec<String>), RespError> {
    let mut object = Object::new();
    let mut names = Vec::new();
    let mut byte_names = Vec::new();
    while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
        let name = match std::str::from_utf8(name) {
            Ok(text) => text.to_owned(),
            Err(_) => {
                byte_names.push(byte_name(name));
                byte_name(name)
            }
        };
        let value = match std::str::from_utf8(value) {
            Ok(text) => Value::from(text),
            Err(_) => Value::Bytes(value.to_vec().into()),
        };
        names.push(name.clone());
        if object.insert(name, value).is_some() {
            return Err(RespError::invalid(
                "duplicate field: an entry is stored as a JSON object",
            ));
        }
    }
    Ok((object, names, byte_names))
}

/// Handles XTRIM, whose arguments are a key and a [`Trim`]. Advances the start of the stream. The trim is exact, even
/// if the client allows an approximate one with `~`. Needs the permission to delete records.
pub(crate) async fn xtrim(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let raw = command.argument(1);
    let key = Key::parse(raw);
    let (trim, end) = Trim::parse(command, 2)?;
    if end != command.len() {
        return Err(RespError::syntax());
    }
    let Some(topic) = call.topic(Action::Delete, raw)? else {
        return Ok(Reply::Int(0));
    };
    trim.check(&topic)?;
    check_writable(&call.shared.broker)?;
    let stream = StreamPartition::new(&key, topic)?;
    let offsets = stream.offsets(call).await?;
    let stored = offsets.log_start..offsets.high_watermark;
    let with_gaps = trim.with_gaps(call, &stream, stored.clone()).await?;
    let Some(to) = with_gaps.start(&call.shared.broker, &stream, stored).await? else {
        return Ok(Reply::Int(0));
    };
    let count = stream.count(call, offsets.log_start..to).await?;
    let deleter = &call.shared.broker.deleter;
    let entry = call.begin_audit(audit_line("xtrim", &stream, &trim))?;
    let deleted = deleter.delete_below(stream.partition(), to).await;
    entry.finish(&deleted, |error| {
        matches!(error, DeleteError::Propose(ProposeError::Unknown(_)))
    });
    deleted?;
    Ok(Reply::Int(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(fields: &[&[u8]]) -> Result<(Object, Vec<String>, Vec<String>), RespError> {
        object(fields.iter().copied())
    }

    #[test]
    fn an_entry_is_an_object_of_strings() {
        let (object, ..) = of(&[b"total", b"120.00", b"customer", b"c-17"]).unwrap();
        assert_eq!(object.get("total"), Some(&Value::from("120.00")));
        assert_eq!(object.len(), 2);
        let fields = [&b"total"[..], b"120.00", b"customer", b"c-17"];
        let json = r#"{"customer":"c-17","total":"120.00"}"#;
        assert_eq!(min_json_bytes(fields.into_iter()), json.len());
        assert!(of(&[b"a", b"1", b"a", b"2"]).is_err());
    }

    #[test]
    fn what_is_no_text_is_kept_as_bytes() {
        let (object, _, byte_names) = of(&[b"a", b"\xff\0", b"\xfe", b"text"]).unwrap();
        let bytes = Value::Bytes(vec![0xff, 0].into());
        let expected = [("a".to_owned(), bytes), ("0xfe".to_owned(), Value::from("text"))];
        assert_eq!(object, Object::from(expected));
        assert_eq!(byte_names, ["0xfe"]);
    }
}
