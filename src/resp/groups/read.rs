//! XREADGROUP: delivers new entries to a consumer, or delivers the consumer's pending entries again.

use super::{READ_BYTES, StreamGroup, consumer, encode};
use crate::call::RespCall;
use crate::decode::Command;
use crate::errors::RespError;
use crate::reply::{Reply, RespVersion};
use crate::stream::EncodedEntries;
use crate::xread::{Start, XreadArguments, written};
use auth::Action;
use broker::entry_ids::{EntryId, successor};
use broker::queues::{AcquireLimits, Claim, Inspection, Span, WakePermit, Worker};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// One pass of an XREADGROUP over its streams.
struct GroupRead<'r> {
    requested: &'r XreadArguments<'r>,
    worker: &'r Worker,
    protocol: RespVersion,
    /// The size of the reply so far.
    bytes: usize,
    /// Whether the reply contains entries whose delivery has failed repeatedly. If so, no further new entries are
    /// added. The failing entries may crash the consumer again, and any entry in the same reply would fail with them.
    is_isolated: bool,
}

pub(crate) async fn xreadgroup(
    call: &RespCall<'_>,
    command: &Command,
    protocol: RespVersion,
) -> Result<Reply, RespError> {
    let shared = call.shared;
    let requested = &XreadArguments::parse(command)?;
    let (name, worker) = requested
        .group
        .ok_or_else(|| RespError::invalid("Missing GROUP option for XREADGROUP"))?;
    let worker = &consumer(worker)?;
    let deadline = requested.deadline(call);
    let mut changes = shared.changes.any.subscribe();
    let mut permit = WakePermit::default();
    loop {
        let groups = requested
            .streams
            .iter()
            .map(|(key, _)| StreamGroup::get(call, Action::Read, key, name));
        let groups = groups.collect::<Result<Vec<_>, _>>()?;
        let found = GroupRead {
            requested,
            worker,
            protocol,
            bytes: 0,
            is_isolated: false,
        }
        .run(&groups)
        .await?;
        drop(permit);
        if !found.is_empty() {
            return Ok(written(&found, protocol));
        }
        if Instant::now() >= deadline {
            return Ok(Reply::NullArray);
        }
        call.release_memory();
        let targets: Vec<_> = groups.iter().map(StreamGroup::target).collect();
        permit = tokio::select! {
            permit = shared.broker.queues.wait(worker, &targets, requested.count, deadline - Instant::now()) => permit,
            // The catalog has changed. Look up the streams and check the permissions again.
            _ = changes.changed() => WakePermit::default(),
            () = shared.stopping.cancelled() => return Ok(Reply::NullArray),
        };
    }
}

fn limits_deliveries(group: &StreamGroup<'_>) -> bool {
    let rules = group.call.shared.view().queue_rules(&group.queue);
    rules.max_deliveries.is_some()
}

impl<'r> GroupRead<'r> {
    /// Reads the streams. If a stream fails after entries were read from another, returns those entries and no error:
    /// they are now pending for the consumer, so it must receive them.
    async fn run(mut self, groups: &[StreamGroup<'_>]) -> Result<Vec<(&'r [u8], EncodedEntries)>, RespError> {
        let mut found = BTreeMap::new();
        // Start at a random stream if a group has a delivery limit. Such a group delivers a repeatedly failed entry
        // only while the reply is still empty. If a busy stream were always read first, the reply would never be empty
        // for the other streams, and their failed entries would wait forever.
        let first = if groups.iter().any(limits_deliveries) {
            rand::random_range(0..groups.len())
        } else {
            0
        };
        for index in (first..groups.len()).chain(0..first) {
            let group = &groups[index];
            let (key, start) = self.requested.streams[index];
            if self.bytes >= group.call.reply_bytes() {
                break;
            }
            let entries = match start {
                Start::After(id) => self.pending_entries(group, id).await,
                Start::New | Start::Last if self.is_isolated => continue,
                Start::New | Start::Last => self.new_entries(group).await,
            };
            match entries {
                Ok(entries) if entries.len() == 0 && start == Start::New => {}
                Ok(entries) => {
                    self.bytes += entries.size();
                    found.insert(index, (key, entries));
                }
                Err(_) if self.bytes > 0 => break,
                Err(error) => return Err(error),
            }
        }
        Ok(found.into_values().collect())
    }

    async fn new_entries(&mut self, group: &StreamGroup<'_>) -> Result<EncodedEntries, RespError> {
        let queues = &group.call.shared.broker.queues;
        let mut limits = AcquireLimits::new(self.requested.count, READ_BYTES);
        limits.has_records = self.bytes > 0;
        let worker = self.worker;
        group.reserve_load(self.bytes).await?;
        let acquired = loop {
            let acquired = group
                .retry(|| async { queues.acquire(worker, &[group.target()], limits).await.remove(0) })
                .await?;
            let used = self.bytes + acquired.records.bytes();
            if group.call.try_reserve(used) {
                break acquired;
            }
            // Hold neither the batches nor their locks during the wait for memory.
            let offsets = acquired.records.spans.iter().map(Span::offsets).collect();
            drop(acquired);
            queues.give_back(worker, group.target(), offsets).await;
            group.call.reserve(used).await;
        };
        let mut entries = EncodedEntries::default();
        if acquired.records.is_empty() {
            return Ok(entries);
        }
        self.is_isolated = acquired.is_isolated;
        let encoded = encode(group.call, acquired.records, self.bytes).await?;
        queues.give_back(worker, group.target(), encoded.rest).await;
        if self.requested.is_noack {
            let ids: Vec<_> = encoded.entries.iter().map(|(id, _)| *id).collect();
            if let Err(error) = group.accept(&ids).await {
                tracing::info!(%error, "entries that were read with NOACK may stay pending");
            }
        }
        encoded.entries.iter().for_each(|(_, entry)| entries.push(entry));
        Ok(entries)
    }

    /// Reads the consumer's own pending entries after the id `after`. This counts as a delivery. A deleted entry is
    /// returned without fields.
    async fn pending_entries(&mut self, group: &StreamGroup<'_>, after: EntryId) -> Result<EncodedEntries, RespError> {
        let own = Inspection {
            records: self.requested.count as u64,
            from: successor(after),
            holder: Some(self.worker.key()),
            ..Inspection::default()
        };
        let spans = group.inspect(own).await?.spans;
        let ids: Vec<_> = spans.iter().flat_map(|span| span.ids()).collect();
        let loaded = group.load(&ids, self.bytes).await?;
        let present = loaded.iter().filter(|(_, entry)| entry.is_some());
        let claim = Claim {
            ids: present.map(|(id, _)| *id).collect(),
            only_own: true,
            is_delivery: true,
            ..Claim::default()
        };
        let claimed = BTreeSet::from_iter(group.take_over(self.worker, claim).await?);
        let mut entries = EncodedEntries::default();
        for (id, entry) in loaded {
            match entry {
                Some(entry) if claimed.contains(&id) => entries.push(&entry),
                Some(_) => {}
                None => {
                    let mut entry = Vec::new();
                    Reply::Array(vec![id.into(), Reply::NullArray]).write(self.protocol, &mut entry);
                    entries.push(&entry);
                }
            }
        }
        Ok(entries)
    }
}
