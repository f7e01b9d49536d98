//! Deletes records that were read.

use super::Clients;
use partition_log::Offset;

/// Now and then, until the faults are over.
pub async fn run(clients: Clients) {
    let endpoints = clients.endpoints.clone();
    while !clients.is_over() {
        endpoints.pause(3_000).await;
        let partition = endpoints.any(clients.plan.partitions.into()) as u32;
        let read = clients.shared.read.lock().get(&partition).copied().unwrap_or(0);
        let to = read - 1 - endpoints.any(30) as i64;
        if to <= 0 {
            continue;
        }
        endpoints.history.report(|i| {
            i.watermarks.ask(partition, to);
            Ok(())
        });
        let topic = clients.topic.clone();
        let deleted = endpoints.ask(endpoints.some(), move |life| async move {
            let broker = life.node().broker.clone();
            broker.deleter.delete_records(&topic, partition, Some(Offset(to))).await
        });
        if let Ok(Ok(start)) = deleted.await {
            endpoints
                .history
                .note(format_args!("partition {partition} begins at {start}"));
            if start < Offset(to) {
                clients.wrong(
                    "trimmer",
                    format!("partition {partition}: begins at {start} after a trim to {to}"),
                );
            }
            endpoints.history.report(|i| {
                i.watermarks.trim(partition, start.0);
                Ok(())
            });
        }
    }
}
