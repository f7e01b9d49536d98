//! Which appends share an entry of a real range. These tests have one thread, so the range sees no append before the
//! test waits.

use super::store::{NODE, Store, batch_at, partitions, to};
use crate::command::MERGE_VERSION;
use crate::{AppendError, Appended};
use cluster::catalog::{CatalogCommand, MemberCommand, Topic};
use futures::future::join_all;
use std::sync::Arc;

const APPENDS: i64 = 20;

async fn store_at_version(to: u32) -> (Store, Arc<Topic>) {
    let store = Store::new().await;
    let members = vec![NODE];
    let raise = CatalogCommand::Member(MemberCommand::RaiseVersion { to, members });
    store.broker.catalog().propose(raise).await.unwrap();
    let topic = store.topic("t", partitions(1)).await;
    (store, topic)
}

async fn submit(store: &Store, topic: &Topic) -> impl Future<Output = Result<Appended, AppendError>> + use<> {
    let results = store.broker.appender.append(vec![to(topic, 0, batch_at(&[5]))]).await;
    async { results.await.remove(0) }
}

/// Submits appends without a pause, checks their order, and returns the number of their entries.
async fn entries_at_version(version: u32) -> u64 {
    let (store, topic) = store_at_version(version).await;
    let last_index = || store.host.wal().group(topic.partitions[0]).state().last.unwrap().index;
    let before = last_index();
    let mut pending = Vec::new();
    for _ in 0..APPENDS {
        pending.push(submit(&store, &topic).await);
    }
    let results = join_all(pending).await;
    let offsets = results.into_iter().map(|result| result.unwrap().base_offset.0);
    assert!(offsets.eq(0..APPENDS));
    last_index() - before
}

#[tokio::test]
async fn appends_that_wait_together_share_an_entry_once_all_members_can_apply_it() {
    assert!(entries_at_version(MERGE_VERSION).await < APPENDS as u64 / 4);
    assert_eq!(entries_at_version(MERGE_VERSION - 1).await, APPENDS as u64);
}
