//! XCLAIM and XAUTOCLAIM: move pending entries to another consumer.
//!
//! The entries are read before they are claimed, so that only entries that fit into the reply are claimed. An entry's
//! state may change in between, so the queue checks again at the claim whether it can still be claimed.

use super::{READ_BYTES, StreamGroup, consumer, encode, number};
use crate::call::RespCall;
use crate::decode::Command;
use crate::errors::RespError;
use crate::id;
use crate::keys::shown;
use crate::reply::Reply;
use auth::{Action, AuditEntry};
use broker::entry_ids::{EntryId, offset_of};
use broker::queues::{Claim, FoundRecords, Inspection, MAX_RECORDS, Span, Worker};
use itertools::Itertools;
use std::collections::{BTreeMap, BTreeSet};

/// As in Redis, XAUTOCLAIM scans at most its COUNT argument times this many pending entries.
const ATTEMPTS: usize = 10;

/// Encoded entries by id. `None`: the stream has no entry with this id.
type Loaded = BTreeMap<EntryId, Option<Vec<u8>>>;

struct Claimed {
    entries: Vec<Reply>,
    deleted: Vec<EntryId>,
    /// The first entry that did not fit into the reply.
    left_out: Option<EntryId>,
}

impl StreamGroup<'_> {
    /// Reads the entries with these ids in offset order, and stops when the reply is full or the command may load no
    /// more. `bytes` is the size of the reply so far.
    pub(super) async fn load(&self, ids: &[EntryId], mut bytes: usize) -> Result<Loaded, RespError> {
        let queues = &self.call.shared.broker.queues;
        let offsets: BTreeSet<i64> = ids.iter().filter_map(|id| Some(offset_of(*id)?.0)).collect();
        let mut entries = BTreeMap::new();
        let mut from = 0;
        while bytes < self.call.reply_bytes() && offsets.range(from..).next().is_some() {
            let single = offsets.range(from..).map(|offset| *offset..offset + 1);
            let joined = single.coalesce(|a, b| {
                if a.end == b.start {
                    Ok(a.start..b.end)
                } else {
                    Err((a, b))
                }
            });
            let spans = joined.map(Span::new).collect_vec();
            match self.reserve_load(bytes).await {
                Err(_) if from > 0 => break,
                reserved => reserved?,
            }
            let FoundRecords { records, runs } = self
                .retry(|| queues.read(self.target(), spans.clone(), READ_BYTES))
                .await?;
            // Nothing was read, so the remaining offsets lie beyond the end of the stream.
            let Some(last) = runs.last() else { break };
            let used = bytes + records.bytes();
            if !self.call.try_reserve(used) {
                drop(records);
                self.call.reserve(used).await;
                continue;
            }
            let encoded = encode(self.call, records, bytes).await?;
            bytes += encoded.bytes;
            from = encoded.rest.first().map_or(last.end, |rest| rest.start);
            entries.extend(encoded.entries);
        }
        self.call.reserve(bytes).await;
        let passed = ids
            .iter()
            .filter(|id| offset_of(**id).is_some_and(|offset| offset.0 < from));
        Ok(passed.map(|id| (*id, entries.remove(id))).collect())
    }

    /// Claims entries for `worker`. Pending entries that were deleted from the stream are acknowledged instead. With
    /// the option JUSTID, the result has only the ids of the claimed entries, without their fields.
    async fn claim(&self, worker: &Worker, mut claim: Claim) -> Result<Claimed, RespError> {
        let mut loaded = self.load(&claim.ids, 0).await?;
        let left_out = claim.ids.iter().copied().find(|id| !loaded.contains_key(id));
        // Treat the entries that could not be loaded as deleted from the stream. The exception is an id with time 0,
        // which means that the entry's append time was lost. Such an entry can't be loaded by its id, even if it still
        // exists.
        let deleted = loaded
            .iter()
            .filter(|(id, entry)| entry.is_none() && id.ms > 0)
            .map(|(id, _)| *id)
            .collect_vec();
        claim.ids.retain(|id| loaded.get(id).is_some_and(Option::is_some));
        let is_audited = claim.is_forced && !claim.ids.is_empty();
        let audit = is_audited.then(|| self.begin_force(claim.ids.len())).transpose()?;
        self.accept(&deleted).await?;
        let has_fields = claim.is_delivery;
        let ids = self.take_over(worker, claim).await;
        if let Some(audit) = audit {
            audit.finish(&ids, |_| true);
        }
        let ids = ids?.into_iter();
        let entries = ids.map(|id| match loaded.remove(&id).flatten() {
            Some(entry) if has_fields => Reply::Written(entry),
            _ => id.into(),
        });
        Ok(Claimed {
            entries: entries.collect(),
            deleted,
            left_out,
        })
    }

    fn begin_force(&self, entries: usize) -> Result<AuditEntry, RespError> {
        self.call.begin_audit(format!(
            "xclaim: FORCE {}/{} {}, {entries} entries",
            self.stream.topic.full_name(),
            self.stream.index,
            shown(self.queue.group.as_bytes()),
        ))
    }
}

/// Parses the arguments with which XCLAIM and XAUTOCLAIM begin: `key group consumer min-idle-time`.
fn begin<'c>(call: &'c RespCall<'c>, command: &Command) -> Result<(StreamGroup<'c>, Worker, Claim), RespError> {
    let group = StreamGroup::get(call, Action::Read, command.argument(1), command.argument(2))?;
    let claim = Claim {
        min_idle_ms: number(command, 4)?,
        is_delivery: true,
        ..Claim::default()
    };
    Ok((group, consumer(command.argument(3))?, claim))
}

/// `XCLAIM key group consumer min-idle-time id ..`, with the options IDLE, TIME, RETRYCOUNT, FORCE and JUSTID.
pub(crate) async fn xclaim(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let (group, worker, mut claim) = begin(call, command)?;
    let ids = command.from(5).map_while(|id| id::parse(id).ok()).collect_vec();
    if ids.len() > MAX_RECORDS {
        return Err(RespError::invalid(format!(
            "XCLAIM takes at most {MAX_RECORDS} ids; send fewer"
        )));
    }
    claim.ids = ids.iter().copied().unique().collect();
    let mut at = 5 + ids.len();
    while let Some(option) = command.get(at) {
        let mut argument = || {
            at += 1;
            number(command, at)
        };
        match option.to_ascii_lowercase().as_slice() {
            b"idle" => claim.idle_ms = argument()?.max(0),
            b"time" => claim.idle_ms = call.shared.broker.now_ms().saturating_sub(argument()?).max(0),
            b"retrycount" => claim.deliveries = argument()?.try_into().ok(),
            b"force" => claim.is_forced = true,
            b"justid" => claim.is_delivery = false,
            _ => return Err(RespError::syntax()),
        }
        at += 1;
    }
    if claim.is_forced {
        group.check_may_move(command.argument(1))?;
    }
    Ok(Reply::Array(group.claim(&worker, claim).await?.entries))
}

/// `XAUTOCLAIM key group consumer min-idle-time start`, with the options COUNT and JUSTID.
pub(crate) async fn xautoclaim(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let (group, worker, mut claim) = begin(call, command)?;
    let from = id::parse_start(command.argument(5))?;
    let mut count = 100;
    let mut at = 6;
    while let Some(option) = command.get(at) {
        match option.to_ascii_lowercase().as_slice() {
            b"count" => {
                at += 1;
                count = usize::try_from(number(command, at)?).unwrap_or(0);
            }
            b"justid" => claim.is_delivery = false,
            _ => return Err(RespError::syntax()),
        }
        at += 1;
    }
    if count == 0 {
        return Err(RespError::invalid("COUNT must be > 0"));
    }
    // Scan at most `attempts` pending entries. The request below lists one more, whose id becomes the cursor for the
    // client's next call.
    let attempts = count.saturating_mul(ATTEMPTS).min(MAX_RECORDS - 1);
    let listed = group
        .inspect(Inspection {
            records: attempts as u64 + 1,
            from,
            ..Inspection::default()
        })
        .await?;
    let summary = listed.summary;
    let mut pending = Vec::new();
    for span in &listed.spans {
        let is_idle = (summary.now_ms - span.delivered_ms).max(0) >= claim.min_idle_ms;
        pending.extend(
            span.ids()
                .zip(span.offsets())
                .map(|(id, offset)| (id, is_idle || offset < summary.start)),
        );
    }
    let mut pending = pending.into_iter();
    claim.ids = pending
        .by_ref()
        .take(attempts)
        .filter_map(|(id, is_due)| is_due.then_some(id))
        .take(count)
        .collect();
    let claimed = group.claim(&worker, claim).await?;
    let cursor = claimed.left_out.or_else(|| Some(pending.next()?.0));
    Ok(Reply::Array(vec![
        cursor.unwrap_or(id::MIN).into(),
        Reply::Array(claimed.entries),
        Reply::Array(claimed.deleted.into_iter().map(Reply::from).collect()),
    ]))
}
