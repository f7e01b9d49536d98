//! READ BATCHES: returns stored batches without decoding them, so no record is too large for it.

use super::start::partitions;
use super::wait::too_many;
use super::{OBJECT_BYTES, ScriptRun};
use crate::ast::Consume;
use crate::error::ErrorKind;
use crate::value::Value;
use broker::{BatchQuery, OffsetQuery, PartitionQuery};
use cluster::catalog::Topic;
use connections::MAX_RESPONSE_MEMORY;
use partition_log::Offset;
use std::sync::Arc;
use storage::ids::PartitionId;
use tokio::time::Instant;

/// A result takes no further partition once it has this many bytes.
const MAX_BYTES: usize = 4 << 20;
/// Maximum number of partitions in a result.
const MAX_PARTITIONS: usize = 64;

impl ScriptRun<'_> {
    /// Returns the result, and the size of its batches. Waits for records up to the time `until`.
    pub(super) async fn read_batches(
        &self,
        consume: &Consume,
        offsets: &[(u32, i64)],
        max_bytes: Option<usize>,
        until: Instant,
    ) -> Result<(Value, usize), ErrorKind> {
        let engine = self.engine;
        let max_bytes = self
            .throttle()
            .limit_load(max_bytes.unwrap_or(MAX_BYTES).min(MAX_BYTES));
        let account = engine.auth.account(&self.caller.subject);
        let _watched = engine.waits.try_take(account, offsets.len()).ok_or_else(too_many)?;
        loop {
            // The topic and the caller's permissions may change during a wait.
            let view = engine.broker.catalog().view();
            let topic = consume.find_topic(&engine.permissions(self.caller, &self.session, &view)?)?;
            let mut ids = Vec::new();
            for (index, _) in offsets {
                ids.push(PartitionId::new(topic.id.0, partitions(topic, Some(*index))?.start));
            }
            let watch = engine.broker.watch_records(&ids);
            let unread = self.unread_partitions(topic, offsets).await?;
            let left = until.saturating_duration_since(Instant::now());
            if unread.is_empty() && !left.is_zero() {
                let _waiting = engine.waiting_reads.try_take(account, 1).ok_or_else(too_many)?;
                let ends = offsets
                    .iter()
                    .map(|&(index, at)| (topic.clone(), index, Offset(at)))
                    .collect();
                if self.wait_for(topic, watch.wait(ends, left)).await {
                    continue;
                }
            }
            let reserved = self.caller.reservation.bytes();
            let loaded = self.load_batches(topic, &unread, max_bytes).await;
            return loaded.inspect_err(|_| self.caller.reservation.shrink_to(reserved));
        }
    }

    /// The first entries of `offsets` that lie before the end of their partitions.
    async fn unread_partitions(
        &self,
        topic: &Arc<Topic>,
        offsets: &[(u32, i64)],
    ) -> Result<Vec<(u32, i64)>, ErrorKind> {
        let queries = offsets
            .iter()
            .map(|(index, _)| PartitionQuery::new(topic, *index, OffsetQuery::Offsets))
            .collect();
        let results = self.engine.broker.queries.query_offsets(queries).await;
        let mut unread = Vec::new();
        for (&(index, offset), result) in offsets.iter().zip(results) {
            let end = result?.offsets.high_watermark.0;
            if offset > end {
                return Err(ErrorKind::InvalidPosition(format!(
                    "the offset {offset} is beyond the end of partition {index}, which is {end}; \
                     start again, or reset the group"
                )));
            }
            if offset < end && unread.len() < MAX_PARTITIONS {
                unread.push((index, offset));
            }
        }
        Ok(unread)
    }

    async fn load_batches(
        &self,
        topic: &Arc<Topic>,
        offsets: &[(u32, i64)],
        max_bytes: usize,
    ) -> Result<(Value, usize), ErrorKind> {
        // The batches are in memory together with their hexadecimal text, or with two copies.
        let with_copies = |bytes: usize| (3 * bytes).min(MAX_RESPONSE_MEMORY - (32 << 20));
        let memory = &self.caller.reservation;
        let reserved = memory.bytes() + (1 + offsets.len()) * OBJECT_BYTES;
        if !offsets.is_empty() {
            let expected = BatchQuery::memory(max_bytes, self.engine.writer.max_message_bytes(topic));
            memory.reserve(with_copies(expected)).await?;
        }
        // A member reads no further partition once it has more than the sum of the shares. So the shares add up to one
        // byte less than `max_bytes`, and everything that is loaded can be served.
        let total = max_bytes.saturating_sub(1);
        let query = |(n, &(index, offset)): (usize, &(u32, i64))| BatchQuery {
            topic: topic.clone(),
            index,
            offset: Offset(offset),
            max_bytes: total / offsets.len() + usize::from(n < total % offsets.len()),
            backwards: false,
        };
        let queries = offsets.iter().enumerate().map(query).collect();
        let runs = self.engine.broker.queries.read_batch_runs(queries).await;
        let mut served = Vec::new();
        let mut bytes = 0;
        for (&(index, offset), run) in offsets.iter().zip(runs) {
            let run = run?;
            if !run.batches.is_empty() || run.from.0 > offset {
                bytes += run.bytes();
                served.push((index, run));
            }
        }
        memory.try_resize(reserved + with_copies(bytes))?;
        let each = served.into_iter().map(|(index, run)| {
            let batches = match &run.batches[..] {
                [one] => one.bytes.clone(),
                all => all.iter().map(|one| &one.bytes[..]).collect::<Vec<_>>().concat().into(),
            };
            Value::object([
                ("batches", Value::Bytes(batches)),
                ("first", run.offsets.behind_gap(Offset(0)).0.into()),
                ("from", run.from.0.into()),
                ("partition", index.into()),
            ])
        });
        let result = Value::object([
            ("each", Value::Array(each.collect())),
            ("partitions", (topic.partitions.len() as u64).into()),
        ]);
        Ok((result, bytes))
    }
}
