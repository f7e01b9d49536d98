//! The clients of the compacted topic. Its producer sends one batch at a time, again until it is acknowledged, and may
//! switch compaction off on its way. Its consumer changes between members.

use super::admin::set_config;
use super::fetches::fetch_request;
use super::producer::{base_offset, producer_id, request};
use super::queues::ask;
use super::{Clients, Stage};
use crate::client::{Client, Route, topic_name};
use crate::invariants::compaction::{is_keyless, record};
use broker::{AppendBatch, Broker};
use bytes::Bytes;
use record::{BatchBuilder, BatchHeader, NewRecord, RecordReader, split_batches};
use std::sync::Arc;
use storage::ids::PartitionId;
use tokio::time::timeout;

/// Sends until the faults are over.
pub async fn run(clients: Clients) {
    let endpoints = &clients.endpoints;
    let mut client = Client::new(&clients, "table");
    let id = producer_id(&mut client).await;
    let mut next = 0;
    while !clients.is_over() {
        if clients.plan.compacted_records.is_some_and(|records| next >= records)
            && clients.shared.kept_from.lock().is_none()
        {
            set_config(
                &mut client,
                topic_name(&clients.table),
                "cleanup.policy",
                "delete".into(),
            )
            .await;
            *clients.shared.kept_from.lock() = Some(next);
        }
        let end = next + 1 + endpoints.any(6) as i64;
        let mut builder = BatchBuilder::new().producer(id, 0, next as i32);
        let has_keyless = (next..end).any(is_keyless);
        if has_keyless {
            builder = builder.attributes(BatchHeader::DOCUMENTS);
        }
        for offset in next..end {
            let (key, value) = record(offset);
            let record = NewRecord {
                key: (!is_keyless(offset)).then_some(key.as_bytes()),
                value: value.as_deref().map(str::as_bytes),
                ..NewRecord::default()
            };
            builder.push(record).expect("a small record");
        }
        let batch = builder.build().expect("a small batch");
        let stored = if has_keyless {
            append_unchecked(&clients, batch).await
        } else {
            let request = request(&client, &clients.table, 0, batch);
            base_offset(&client.complete(&Route::leader(&clients.table, 0), &request).await)
        };
        if stored != next {
            return client.wrong(format!("the batch for offset {next} is stored at {stored}"));
        }
        next = end;
        *clients.shared.table_end.lock() = next;
        endpoints.pause(100).await;
    }
}

/// Appends a batch past the ports, which refuse records without a key. Returns its offset.
async fn append_unchecked(clients: &Clients, bytes: Bytes) -> i64 {
    let topic = clients.table.id;
    let append = move |broker: Arc<Broker>| async move {
        let batch = AppendBatch {
            partition: PartitionId { topic, index: 0 },
            range: broker.catalog().view().topic_by_id(topic)?.partitions[0],
            header: BatchHeader::parse(&bytes).expect("a valid batch"),
            bytes,
            log_append_time: false,
            resumes: false,
        };
        let appended = timeout(broker.timing().request(), async {
            broker.appender.append(vec![batch]).await.await
        });
        Some(appended.await.ok()?.pop()?.ok()?.base_offset.0)
    };
    ask(clients, append).await
}

/// Reads the topic from its start again and again, each part at another member, until all is produced.
pub async fn read(clients: Clients) {
    let endpoints = &clients.endpoints;
    let mut client = Client::new(&clients, "rebuilder");
    let mut position = 0;
    while *clients.stage.borrow() < Stage::Produced {
        client.pinned = Some(endpoints.some());
        let max_bytes = endpoints.pick(&[4 << 10, 64 << 10]);
        let request = fetch_request(&clients.table, -1, max_bytes, [(0, position)]);
        let sent = endpoints.history.now();
        if let Ok(response) = client.send(&Route::Any, &request, &[]).await {
            let data = &response.responses[0].partitions[0];
            match check_records(&clients, position, data.records.clone().unwrap_or_default(), sent) {
                Ok(next) if next < data.high_watermark => position = next,
                Ok(_) => position = 0,
                Err(error) => return client.wrong(format!("from {position}: {error:#}")),
            }
        }
        endpoints.pause(250).await;
    }
}

/// Reports the records and the gaps in the response to a fetch from `next`. Returns the offset after them.
fn check_records(clients: &Clients, mut next: i64, batches: Bytes, sent: u64) -> anyhow::Result<i64> {
    let history = &clients.endpoints.history;
    let promised = clients.plan.promised_tombstone_ms();
    let skip = |offset| {
        history.report(|i| i.tombstones.skip(offset, history.now(), promised));
    };
    for batch in split_batches(batches) {
        let (header, batch) = batch?;
        let mut records = RecordReader::new(&batch, 1 << 20)?;
        while !header.is_control()
            && let Some(found) = records.next()?
        {
            (next..found.offset.0).for_each(skip);
            history.report(|i| i.tombstones.read(found.offset.0, (found.key, found.value), sent));
            next = next.max(found.offset.0 + 1);
        }
        let end = header.base_offset.0 + header.offset_count();
        (next..end).for_each(skip);
        next = end;
    }
    Ok(next)
}
