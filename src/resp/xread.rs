//! XREAD: reads the entries after given ids in several streams. Blocks if there are none and the client wants to wait.
//!
//! ```text
//!   subscribe -> read all -> any entries? -> reply
//!                              no: wait for a local commit, a remote leader's notice, a new leader, a change of topics
//!                                  or permissions, or the deadline -> subscribe -> read all again ..
//! ```

use super::call::RespCall;
use super::decode::Command;
use super::errors::RespError;
use super::id;
use super::keys::Key;
use super::number::integer;
use super::read::count;
use super::reply::{Reply, RespVersion, bulk};
use super::stream::{EncodedEntries, EntryRange, StreamPartition, wait_for_leader};
use auth::Action;
use broker::entry_ids::{EntryId, successor};
use broker::{OffsetQuery, PartitionQuery};
use partition_log::Offset;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::PartitionId;
use tokio::time::Instant;

/// Maximum number of keys of an XREAD.
pub(crate) const MAX_KEYS: usize = 1000;
/// The longest time that a read blocks, in milliseconds: about 30 years. A read without a time limit uses this value.
const MAX_BLOCK_MS: u64 = 30 * 366 * 24 * 60 * 60 * 1000;

/// The arguments of XREAD and XREADGROUP.
pub(crate) struct XreadArguments<'c> {
    /// The group and the consumer.
    pub group: Option<(&'c [u8], &'c [u8])>,
    pub is_noack: bool,
    pub count: usize,
    /// How long to block; `None`: not at all; zero: without limit.
    pub block: Option<Duration>,
    /// The key of each stream, with the point at which reading starts.
    pub streams: Vec<(&'c [u8], Start)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// After this id.
    After(EntryId),
    /// `$` in XREAD: only entries that arrive later. `>` in XREADGROUP: entries that the group has not received yet.
    New,
    /// `+`: the last entry.
    Last,
}

impl<'c> XreadArguments<'c> {
    /// The time until which the command may block. Within a transaction, commands never block.
    pub(crate) fn deadline(&self, call: &RespCall<'_>) -> Instant {
        match self.block.filter(|_| call.exec_bytes.is_none()) {
            Some(Duration::ZERO) => Instant::now() + Duration::from_millis(MAX_BLOCK_MS),
            block => Instant::now() + block.unwrap_or_default(),
        }
    }

    /// Parses `XREAD [COUNT n] [BLOCK ms] STREAMS key .. id ..`, or XREADGROUP, which also takes GROUP and NOACK.
    pub(crate) fn parse(command: &'c Command) -> Result<Self, RespError> {
        let mut max_entries = 0;
        let mut block = None;
        let is_of_group = command.name().eq_ignore_ascii_case(b"xreadgroup");
        let mut group = None;
        let mut is_noack = false;
        let mut at = 1;
        loop {
            let option = command.get(at).ok_or_else(RespError::syntax)?.to_ascii_lowercase();
            let argument = command.get(at + 1).ok_or_else(RespError::syntax)?;
            match option.as_slice() {
                b"count" => max_entries = count(argument)?,
                b"block" => {
                    let wrong = || RespError::invalid("timeout is not an integer or out of range");
                    let millis = integer(argument).ok_or_else(wrong)?;
                    let millis = u64::try_from(millis).map_err(|_| RespError::invalid("timeout is negative"))?;
                    block = Some(Duration::from_millis(millis.min(MAX_BLOCK_MS)));
                }
                b"group" if is_of_group => {
                    group = Some((argument, command.get(at + 2).ok_or_else(RespError::syntax)?));
                    at += 1;
                }
                b"noack" if is_of_group => {
                    is_noack = true;
                    at -= 1;
                }
                b"streams" => break,
                _ => return Err(RespError::syntax()),
            }
            at += 2;
        }
        let names = command.from(at + 1);
        if names.len() == 0 || !names.len().is_multiple_of(2) {
            return Err(RespError::invalid(
                "Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified.",
            ));
        }
        let half = names.len() / 2;
        if half > MAX_KEYS {
            return Err(RespError::invalid(format!(
                "too many streams: an XREAD may have {MAX_KEYS}"
            )));
        }
        let start = |id: &[u8]| match id {
            b">" if is_of_group => Ok(Start::New),
            b"$" | b"+" if is_of_group => Err(RespError::invalid(
                "XREADGROUP takes > for new entries, or an ID for pending ones",
            )),
            b"$" => Ok(Start::New),
            b"+" => Ok(Start::Last),
            b">" => Err(RespError::invalid(
                "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            id => id::parse(id).map(Start::After),
        };
        let ids = command.from(at + 1 + half).map(start).collect::<Result<Vec<_>, _>>()?;
        Ok(Self {
            group,
            is_noack,
            // As in Redis, 0 means no limit.
            count: if max_entries == 0 { usize::MAX } else { max_entries },
            block,
            streams: command.from(at + 1).take(half).zip(ids).collect(),
        })
    }
}

/// The read position in one of the streams.
struct StreamCursor<'c> {
    key: &'c [u8],
    start: Start,
    /// The stream's partition and the next offset to read. `None` if the topic does not exist.
    at: Option<(StreamPartition, Offset)>,
}

pub(crate) async fn xread(call: &RespCall<'_>, command: &Command, protocol: RespVersion) -> Result<Reply, RespError> {
    let shared = call.shared;
    let requested = XreadArguments::parse(command)?;
    let deadline = requested.deadline(call);
    let cursor = |(key, start)| StreamCursor { key, start, at: None };
    let mut cursors: Vec<_> = requested.streams.into_iter().map(cursor).collect();
    let mut changes = shared.changes.any.subscribe();
    let mut first = true;
    // Without BLOCK, an empty reply tells the client that it has read everything. Confirm that this is true before
    // replying, by asking the partitions' leaders for their end offsets. A blocking client needs no such check, as it
    // reads again anyway.
    let mut must_confirm = requested.block.is_none();
    loop {
        changes.mark_unchanged();
        for cursor in &mut cursors {
            cursor.look_up(call, first).await?;
        }
        first = false;
        let streams = || cursors.iter().filter_map(|cursor| cursor.at.as_ref());
        let partitions: Vec<PartitionId> = streams().map(|(stream, _)| stream.partition()).collect();
        let watch = shared.broker.watch_records(&partitions);
        let found = read(call, requested.count, &mut cursors).await?;
        if !found.is_empty() {
            return Ok(written(&found, protocol));
        }
        call.release_memory();
        if std::mem::take(&mut must_confirm) && has_more(call, &cursors).await? {
            continue;
        }
        let left = deadline - Instant::now();
        if left.is_zero() || shared.stopping.is_cancelled() {
            return Ok(Reply::NullArray);
        }
        let ends = cursors.iter().filter_map(|cursor| cursor.at.as_ref());
        let ends = ends.map(|(stream, next)| (stream.topic.clone(), stream.index, *next));
        tokio::select! {
            () = watch.wait(ends.collect(), left) => {}
            // The catalog has changed. Look up the streams and check the permissions again.
            _ = changes.changed() => {}
            () = shared.stopping.cancelled() => {}
        }
    }
}

/// Asks the leaders for the streams' end offsets, and returns whether any stream extends beyond its cursor.
async fn has_more(call: &RespCall<'_>, cursors: &[StreamCursor<'_>]) -> Result<bool, RespError> {
    let mut queries = Vec::new();
    let mut nexts = Vec::new();
    for (stream, next) in cursors.iter().filter_map(|cursor| cursor.at.as_ref()) {
        queries.push(PartitionQuery::new(&stream.topic, stream.index, OffsetQuery::Offsets));
        nexts.push(*next);
    }
    for (end, next) in call
        .shared
        .broker
        .queries
        .query_offsets(queries)
        .await
        .into_iter()
        .zip(nexts)
    {
        if end?.offsets.high_watermark > next {
            return Ok(true);
        }
    }
    Ok(false)
}

impl StreamCursor<'_> {
    /// Resolves the topic and checks the permission to read it. `first` is true on the command's first pass, which also
    /// resolves the start ids `$` (only new entries) and `+` (the last entry) to offsets.
    async fn look_up(&mut self, call: &RespCall<'_>, first: bool) -> Result<(), RespError> {
        let key = Key::parse(self.key);
        let Some(topic) = call.topic(Action::Read, self.key)? else {
            self.at = None;
            return Ok(());
        };
        let known = self.at.as_ref().filter(|(stream, _)| stream.topic.id == topic.id);
        let stream = StreamPartition::new(&key, topic)?;
        let next = match (known, self.start) {
            (Some((_, next)), _) => *next,
            (None, Start::After(id)) => stream.lower_bound(&call.shared.broker, successor(id)).await?,
            // The topic was declared after the command arrived, so all its entries are new.
            (None, Start::New | Start::Last) if !first => Offset(0),
            (None, Start::New) => stream.offsets(call).await?.high_watermark,
            (None, Start::Last) => {
                let now = stream.offsets(call).await?;
                stream.start_of_last(call, now.log_start..now.high_watermark, 1).await?
            }
        };
        self.at = Some((stream, next.max(Offset(0))));
        Ok(())
    }
}

/// Reads the streams in order and returns those with entries. Ends early if the reply is full, the client has
/// disconnected or may load no more, or the node stops. The next XREAD gets the rest.
async fn read<'c>(
    call: &RespCall<'_>,
    max_entries: usize,
    cursors: &mut [StreamCursor<'c>],
) -> Result<Vec<(&'c [u8], EncodedEntries)>, RespError> {
    let mut found: Vec<(&[u8], EncodedEntries)> = Vec::new();
    let shared = call.shared;
    let max_bytes = call.reply_bytes();
    let mut size = 0;
    let count = cursors.len();
    for (at, cursor) in cursors.iter_mut().enumerate() {
        let ends = size >= max_bytes || call.peer.has_ended.load(Relaxed) || call.peer.check_load().is_err();
        if shared.stopping.is_cancelled() || (ends && !found.is_empty()) {
            break;
        }
        let Some((stream, next)) = &mut cursor.at else { continue };
        wait_for_leader(&shared.broker, &stream.topic, stream.index).await?;
        let span = EntryRange {
            from: *next,
            to: Offset::MAX,
            // XREAD returns only entries after the requested id. That id may have a time in the future, so even newly
            // appended entries must be filtered.
            min_id: match cursor.start {
                Start::After(id) => successor(id),
                Start::New | Start::Last => id::MIN,
            },
            count: max_entries,
            // Divide the space left in the reply among the remaining streams, so that the first streams don't use it
            // all.
            bytes: max_bytes.saturating_sub(size) / (count - at),
            first_whole: found.is_empty(),
        };
        let taken = stream.read_entries(call, span, size).await?;
        *next = taken.next;
        size += taken.size();
        if taken.len() > 0 {
            found.push((cursor.key, taken));
        }
    }
    Ok(found)
}

pub(crate) fn written(found: &[(&[u8], EncodedEntries)], protocol: RespVersion) -> Reply {
    let size: usize = found.iter().map(|(key, taken)| key.len() + taken.size() + 64).sum();
    let mut out = Vec::with_capacity(size);
    let (kind, each): (char, &[u8]) = match protocol {
        RespVersion::Two => ('*', b"*2\r\n"),
        RespVersion::Three => ('%', b""),
    };
    out.extend_from_slice(format!("{kind}{}\r\n", found.len()).as_bytes());
    for (key, taken) in found {
        out.extend_from_slice(each);
        bulk(&mut out, key);
        taken.write(&mut out);
    }
    Reply::Written(out)
}

#[cfg(test)]
mod tests {
    use super::super::decode::{CommandDecoder, CommandLimits};
    use super::*;
    use bytes::BytesMut;

    fn command(line: &str) -> Command {
        let limits = CommandLimits {
            bytes: 1 << 20,
            arguments: 10_000,
        };
        let mut buffer = BytesMut::from(format!("{line}\n").as_bytes());
        CommandDecoder::default().next(&mut buffer, limits).unwrap().unwrap()
    }

    #[test]
    fn options_come_in_any_order_and_each_stream_has_its_id() {
        let command = command("xread BLOCK 50 count 7 STREAMS a b/2 c 5-1 $ +");
        let requested = XreadArguments::parse(&command).unwrap();
        assert_eq!((requested.count, requested.block), (7, Some(Duration::from_millis(50))));
        assert_eq!(
            requested.streams,
            [
                (&b"a"[..], Start::After(id::parse(b"5-1").unwrap())),
                (b"b/2", Start::New),
                (b"c", Start::Last)
            ]
        );
    }

    #[test]
    fn invalid_arguments_are_refused() {
        for line in [
            "xread STREAMS a",
            "xread STREAMS a b 0",
            "xread COUNT 1 a 0",
            "xread COUNT x STREAMS a 0",
            "xread BLOCK -1 STREAMS a 0",
            "xread BLOCK +5 STREAMS a 0",
            "xread BLOCK 0009 STREAMS a 0",
            "xread BLOCK 9223372036854775808 STREAMS a 0",
            "xread COUNT +5 STREAMS a 0",
            "xread COUNT 05 STREAMS a 0",
            "xread BLOCK 1 STREAMS",
            "xread STREAMS a >",
            "xread STREAMS a x",
            "xread GROUP g c STREAMS a 0",
        ] {
            assert!(XreadArguments::parse(&command(line)).is_err(), "{line}");
        }
        assert!(
            XreadArguments::parse(&command("xread COUNT 0 STREAMS a 0"))
                .is_ok_and(|requested| requested.count == usize::MAX)
        );
        let most = format!("xread BLOCK {} STREAMS a 0", i64::MAX);
        assert!(XreadArguments::parse(&command(&most)).is_ok_and(|requested| requested.block.is_some()));
    }

    #[test]
    fn thousands_of_streams_are_refused() {
        let line = |streams: usize| format!("xread STREAMS {}{}", "a ".repeat(streams), "0 ".repeat(streams));
        assert!(XreadArguments::parse(&command(&line(MAX_KEYS))).is_ok());
        let refusal = XreadArguments::parse(&command(&line(MAX_KEYS + 1))).err().unwrap();
        assert!(refusal.to_string().contains("may have 1000"), "{refusal}");
    }
}
