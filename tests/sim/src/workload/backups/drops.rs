//! A topic is dropped under its producer, right after a commit. The operator undoes that at once.

use super::Operator;
use crate::client::{Client, topic_name};
use crate::invariants::ledger::Register;
use crate::invariants::restores::DROPS;
use crate::plan::Fault;
use crate::workload::sequence::SequenceWriter;
use crate::workload::{Clients, admin, pipeline};
use cluster::catalog::Topic;
use futures::FutureExt;

/// The name of the topic.
pub const DROPPED: &str = "dropped";
/// Its retention is years, so no wrong clock lets records expire.
pub const RETAIN_MS: i64 = 100_000_000_000;

const GROUP: &str = "abandoned";
const COMMITTED: i64 = 3;

impl Operator {
    pub(super) async fn drop_and_undo(&self) {
        let clients = &self.clients;
        clients.endpoints.pause(clients.plan.length / 2).await;
        let mut writer = SequenceWriter::new(clients, DROPPED).await;
        writer.append(COMMITTED as u64).await;
        let topic = writer.topic.clone();
        let requested = tokio::select! {
            () = produce(clients, writer).boxed() => return,
            requested = commit_and_drop(clients, &topic).boxed() => requested,
        };
        self.undo(requested).boxed().await;
    }

    /// `dropped`: when the drop was requested.
    async fn undo(&self, dropped: u64) {
        let Clients {
            endpoints,
            plan,
            shared,
            ..
        } = &self.clients;
        let history = &endpoints.history;
        // A full disk deletes the topic before it is saved.
        let may_be_unsaved = plan.has(|fault| matches!(fault, Fault::Full { .. }));
        history.record(|i| i.ledger.attempt(Register::Retention(DROPPED), RETAIN_MS, history.now()));
        let (topic, lacks) = match self.restore_topic(DROPPED, DROPPED, None).await {
            Ok(restored) => restored,
            Err(_) if may_be_unsaved => return,
            Err(failure) => return self.judge(&failure, dropped),
        };
        history.record(|i| i.ledger.acknowledge(Register::Retention(DROPPED), history.now()));
        let now = history.now();
        let end = history.report(|i| Ok(i.ledger.values(Register::End(DROPPED), now + 1..=now + 1)[0]));
        *shared.undone_drop.lock() = end.map(|end| (end, lacks.clone()));
        if !lacks.is_empty() {
            if !may_be_unsaved && !self.may_lack_records() {
                self.violate(DROPS, format!("a dropped topic is restored without {lacks:?}"));
            }
            return history.record(|i| i.ledger.forget(DROPPED));
        }
        // The store is lost before it can upload the topic again.
        if !self.may_lack_records() && endpoints.any(2) == 0 {
            self.bucket.state().loses_responses = true;
            endpoints.pause(1_000).await;
            self.bucket.state().loses_responses = false;
            self.plan_drill(vec![(DROPPED, dropped)]);
        }
        let committed = self.committed(GROUP, topic.id).await.map(|committed| committed.offset);
        if committed != Some(COMMITTED) {
            self.violate(
                DROPS,
                format!("the group of a dropped topic is restored at {committed:?}"),
            );
        }
    }
}

/// Runs until it is dropped.
async fn produce(clients: &Clients, mut writer: SequenceWriter) {
    loop {
        writer.append(1 + clients.endpoints.any(3)).await;
        clients.endpoints.pause(40).await;
    }
}

/// Returns when the drop was requested.
async fn commit_and_drop(clients: &Clients, topic: &Topic) -> u64 {
    let mut client = Client::new(clients, "dropper");
    clients.endpoints.pause(1_000).await;
    pipeline::commit(&mut client, GROUP, DROPPED, topic, COMMITTED).await;
    let requested = clients.endpoints.history.now();
    let deletion = Box::pin(admin::delete_topic(&mut client, topic_name(topic)));
    clients.write(Register::Retention(DROPPED), 0, deletion).await;
    // A member that has not heard of the drop may still acknowledge records.
    clients.endpoints.pause(200).await;
    requested
}
