//! A group that commits offsets, each only over the one before, so that a commit that comes late changes nothing; and
//! looks at them through other nodes.

use super::{Clients, is_retriable};
use broker::{Position, PositionError, ReaderChange};
use partition_log::Offset;
use storage::ids::PartitionId;

/// Commits until the faults are over.
pub async fn run(clients: Clients, group: u32) {
    let endpoints = clients.endpoints.clone();
    let name = format!("kafka:group{group}");
    let partition = PartitionId {
        topic: clients.topic.id,
        index: group % clients.plan.partitions,
    };
    let database = clients.topic.database;
    // What is committed, as far as is known.
    let mut seen = None;
    loop {
        let over = clients.is_over();
        if !over {
            let next = seen.unwrap_or(0) + 1;
            endpoints.history.record(|i| i.positions.tried(group, next));
            let written = endpoints
                .history
                .report(|i| Ok(i.watermarks.acknowledged(partition.index)));
            let position = Position {
                offset: next,
                leader_epoch: -1,
                // Like a pipeline, it commits after records were written. A restore with this position must have them.
                metadata: written.unwrap_or(0).to_string(),
                // It never expires.
                commit_ms: i64::MAX,
                has_short_name: None,
            };
            let change = ReaderChange::SetIf(partition, seen.map(Offset), position);
            let reader = name.clone();
            let committed = endpoints.ask(endpoints.some(), move |life| async move {
                let broker = life.node().broker.clone();
                broker.positions.change(database, &reader, vec![change]).await
            });
            match committed.await {
                Ok(Ok(())) => {
                    endpoints.history.note(format_args!("group {group} at {next}"));
                    endpoints.history.record(|i| i.positions.acknowledge(group, next));
                    seen = Some(next);
                    endpoints.pause(2 * clients.plan.pause).await;
                    if endpoints.any(4) > 0 {
                        continue;
                    }
                }
                // It was, unless by one of before.
                Ok(Err(PositionError::Moved)) | Err(_) => {}
                Ok(Err(PositionError::Propose(error))) if is_retriable(&error) => {}
                Ok(Err(error)) => return clients.wrong("group", format!("{group}: {error}")),
            }
        }
        let before = endpoints
            .history
            .report(|i| Ok(i.positions.acknowledged(group)))
            .unwrap_or(0);
        let reader = name.clone();
        let read = endpoints.ask(endpoints.some(), move |life| async move {
            let broker = life.node().broker.clone();
            broker.positions.of_reader(database, &reader).await
        });
        if let Ok(Ok(rows)) = read.await {
            let row = rows.iter().find(|(id, _)| *id == partition);
            seen = row.map(|(_, position)| position.offset);
            let now = seen.unwrap_or(0);
            if endpoints
                .history
                .report(|i| i.positions.read(group, before, now))
                .is_none()
                || over
            {
                return;
            }
        }
        endpoints.pause(200).await;
    }
}
