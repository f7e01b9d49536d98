//! Remote reads over real sockets, and round trips of their messages.

use super::*;
use crate::reads::offset_query::OffsetQuery;
use crate::testing::member::until;
use crate::testing::spread::SpreadCluster;
use crate::testing::store::{batch_at, content};
use crate::{CommittedOffset, PartitionOffsets, ReaderChange};
use bytes::Bytes;
use cluster::catalog::ScopeKey;
use messages::{decode, encode};
use partition_log::{Offset, ReadError, Slice};
use proptest::prelude::*;
use proto::RecordFetch;
use proto::offset_query::Find;
use record::BatchHeader;

fn from(offset: Offset) -> FetchFrom {
    FetchFrom {
        offset,
        max_bytes: 1 << 20,
        leader_epoch: -1,
        last_fetched_epoch: -1,
    }
}

fn requested(topic: &Topic, index: u32, offset: Offset, wait_ms: u64, min_bytes: usize) -> RemoteFetchRequest {
    let partition = PartitionId { topic: topic.id, index };
    RemoteFetchRequest {
        wait: Duration::from_millis(wait_ms),
        min_bytes,
        max_bytes: 1 << 20,
        first_whole: true,
        parts: vec![(partition, from(offset))],
    }
}

/// The next pass, skipping other parts; `None` at the end.
async fn pass(fetch: &mut RemoteFetch) -> Option<Result<Fetched, AccessError>> {
    loop {
        match fetch.next().await.unwrap()? {
            RemoteFetchPart::Pass(mut pass) => return Some(pass.remove(0)),
            RemoteFetchPart::Begins(_) | RemoteFetchPart::More(_) => {}
        }
    }
}

async fn first(trio: &SpreadCluster, by: u128, node: NodeId, ask: RemoteFetchRequest) -> Result<Fetched, AccessError> {
    let mut fetch = trio.get(by).broker.remote.fetch(node, ask).await.unwrap();
    pass(&mut fetch).await.expect("a first pass")
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_reads_equal_local_reads() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    for at in 0..40 {
        trio.append(&topic, index, &[at; 5]).await;
    }
    trio.append(&topic, index, &[40; 300]).await;
    let there = &trio.get(2).broker;
    let here = &trio.get(1).broker;
    assert_eq!(here.ranges.remote_leader(&topic, index), Some(NodeId(2)));
    assert!(matches!(here.local.offsets(&topic, index), Err(AccessError::NotLeader)));

    let (offsets, slice) = there.local.read_for_test(&topic, index, Offset(7), 1 << 20).unwrap();
    let files = |piece: &Piece| matches!(piece, Piece::File(_));
    assert!(slice.bytes > 3000, "over several segments");
    let fetched = first(&trio, 1, NodeId(2), requested(&topic, index, Offset(7), 0, 1))
        .await
        .unwrap();
    assert_eq!(fetched.offsets, offsets);
    assert_eq!((fetched.slice.bytes, fetched.slice.next), (slice.bytes, slice.next));
    assert!(!fetched.slice.pieces.iter().any(files));
    assert_eq!(content(&fetched.slice), content(&slice));

    for query in [
        OffsetQuery::Offsets,
        OffsetQuery::Earliest,
        OffsetQuery::ByTimestamp(17),
        OffsetQuery::MaxTimestamp,
        OffsetQuery::EpochEnd(offsets.leader_epoch),
        OffsetQuery::AppendTime(Offset(17)),
        OffsetQuery::Since(0),
    ] {
        let partition = PartitionQuery {
            topic: topic.clone(),
            index,
            query,
        };
        let result = here.queries.query_offset(&topic, index, query).await.unwrap();
        assert_eq!(
            result,
            there.local.query_offset(&partition, &Default::default()).unwrap(),
            "{query:?}"
        );
    }
    let run = here.queries.read_batches(&topic, index, Offset(12), 600).await.unwrap();
    let same = there
        .queries
        .read_batches(&topic, index, Offset(12), 600)
        .await
        .unwrap();
    assert_eq!((run.from, run.offsets), (Offset(12), offsets));
    assert_eq!(run.batches, same.batches);
    assert!(run.batches.len() > 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_of_many_partitions_are_read_in_both_directions() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let partitions = 0..topic.partitions.len() as u32;
    for at in 0..40 {
        for index in partitions.clone() {
            trio.append(&topic, index, &[at; 5]).await;
        }
    }
    let queries = |offset, backwards| {
        let query = |index| BatchQuery {
            topic: topic.clone(),
            index,
            offset,
            max_bytes: 600,
            backwards,
        };
        partitions.clone().map(query).collect()
    };
    let offsets = |run: &BatchRun| -> Vec<Offset> {
        let header = |batch: &crate::StoredBatch| BatchHeader::parse(&batch.bytes).unwrap().base_offset;
        run.batches.iter().map(header).collect()
    };
    let broker = &trio.get(1).broker;
    let is_consecutive = |offsets: &[Offset]| offsets.windows(2).all(|pair| pair[1] == pair[0] + 5);
    let runs = broker.queries.read_batch_runs(queries(Offset(12), false)).await;
    assert_eq!(runs.len(), topic.partitions.len());
    for run in runs {
        let run = run.unwrap();
        let found = offsets(&run);
        // The sum of the sizes limits what each leader reads.
        assert!(
            found.is_empty() || (run.from == Offset(12) && found[0] == Offset(10) && found.len() > 1),
            "{found:?}"
        );
        assert!(is_consecutive(&found), "{found:?}");
    }
    // Read the whole partition backwards, from its end to its start.
    let index = trio.partition_of(&topic, 2);
    let mut end = Offset::MAX;
    let mut seen = 0;
    while end > Offset(0) {
        let query = BatchQuery {
            topic: topic.clone(),
            index,
            offset: end,
            max_bytes: 600,
            backwards: true,
        };
        let run = broker.queries.read_batch_runs(vec![query]).await.remove(0).unwrap();
        let found = offsets(&run);
        assert!(is_consecutive(&found), "{found:?}");
        assert_eq!(found.first(), Some(&run.from));
        assert_eq!(found.last(), Some(&(end.min(Offset(200)) - 5)));
        end = run.from;
        seen += found.len();
    }
    assert_eq!(seen, 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_the_remote_leader_are_returned_unchanged() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 3);
    trio.append(&topic, index, &[1; 5]).await;
    let epoch = trio.get(3).broker.local.offsets(&topic, index).unwrap().leader_epoch;
    let ask = |offset, leader_epoch| {
        let mut ask = requested(&topic, index, offset, 30_000, 1 << 20);
        ask.parts[0].1.leader_epoch = leader_epoch;
        first(&trio, 1, NodeId(3), ask)
    };
    let beyond = ask(Offset(9), -1).await.map(|_| ()).unwrap_err();
    let range = matches!(
        beyond,
        AccessError::Read(ReadError::OutOfRange {
            requested: Offset(9),
            log_start: Offset(0),
            log_end: Offset(5)
        })
    );
    assert!(range, "{beyond}");
    assert!(matches!(
        ask(Offset(0), epoch + 1).await,
        Err(AccessError::UnknownEpoch)
    ));
    assert!(ask(Offset(0), epoch).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_not_forwarded_twice() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    trio.append(&topic, index, &[1]).await;
    // Send the request to a member that is not the leader, as a member with a stale route would.
    let range = topic.partitions[index as usize];
    let lost = &trio.get(1).broker;
    let term = trio.get(2).broker.local.offsets(&topic, index).unwrap().leader_epoch as u64;
    lost.routes().hear(range, term + 1, Some(NodeId(3)));
    assert_eq!(lost.ranges.remote_leader(&topic, index), Some(NodeId(3)));
    let result = lost.queries.query_offset(&topic, index, OffsetQuery::Offsets).await;
    assert!(matches!(result, Err(AccessError::NotLeader)));
    lost.routes().hear(range, term + 2, Some(NodeId(2)));
    assert_eq!(
        lost.queries
            .query_offset(&topic, index, OffsetQuery::Offsets)
            .await
            .unwrap()
            .offsets
            .log_end,
        Offset(1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_remote_fetch_is_woken_by_appends() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    let one = batch_at(&[5; 3]).len();
    let broker = &trio.get(1).broker;
    let ask = requested(&topic, index, Offset(0), 60_000, 2 * one);
    let mut fetch = broker.remote.fetch(NodeId(2), ask).await.unwrap();
    let empty = pass(&mut fetch).await.unwrap().unwrap();
    assert_eq!((empty.slice.bytes, empty.offsets.high_watermark), (0, Offset(0)));
    trio.append(&topic, index, &[5; 3]).await;
    assert!(matches!(fetch.next().await, Ok(Some(RemoteFetchPart::More(bytes))) if bytes == one));
    trio.append(&topic, index, &[5; 3]).await;
    let full = pass(&mut fetch).await.unwrap().unwrap();
    assert_eq!((full.slice.bytes, full.offsets.high_watermark), (2 * one, Offset(6)));
    assert!(matches!(fetch.next().await, Ok(None)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remote_fetch_without_new_data_ends_without_a_second_pass() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    let broker = &trio.get(1).broker;
    let ask = requested(&topic, index, Offset(0), 50, 1);
    let mut fetch = broker.remote.fetch(NodeId(2), ask).await.unwrap();
    assert!(pass(&mut fetch).await.unwrap().is_ok());
    assert!(matches!(fetch.next().await, Ok(None)));
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_a_remote_fetch_ends_its_wait_on_the_leader() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    let there = trio.get(2).broker.clone();
    let here = &trio.get(1).broker;
    let ask = requested(&topic, index, Offset(0), 600_000, 1);
    let mut fetch = here.remote.fetch(NodeId(2), ask).await.unwrap();
    assert!(pass(&mut fetch).await.unwrap().is_ok());
    until("it waits", || there.local.waiting() == 1).await;
    drop(fetch);
    until("no fetch waits", || there.local.waiting() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remote_fetch_ends_when_the_leader_dies() {
    let mut trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    let broker = trio.get(1).broker.clone();
    let ask = requested(&topic, index, Offset(0), 600_000, 1);
    let mut fetch = broker.remote.fetch(NodeId(2), ask).await.unwrap();
    assert!(pass(&mut fetch).await.unwrap().is_ok());
    trio.kill(2).await;
    let ended = tokio::time::timeout(Duration::from_secs(60), async {
        // A leader that stops may send its last response first.
        while let Ok(Some(_)) = fetch.next().await {}
    });
    ended.await.expect("an end");
    let result = broker.queries.query_offset(&topic, index, OffsetQuery::Offsets).await;
    assert!(matches!(result, Err(AccessError::NotLeader)));
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_offsets_are_the_same_from_every_member() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let committed = CommittedOffset {
        offset: 4,
        leader_epoch: 2,
        metadata: "as sent".into(),
        commit_ms: 77,
        has_short_name: None,
        retention_seconds: None,
    };
    let id = PartitionId {
        topic: topic.id,
        index: 1,
    };
    let change = vec![ReaderChange::Set(id, committed.clone())];
    let scope = ScopeKey::from(topic.database);
    trio.get(3)
        .broker
        .committed_offsets
        .change(scope, "r", change)
        .await
        .unwrap();
    let mut leaders = 0;
    for member in [1, 2, 3].map(|id| &trio.get(id).broker) {
        let committed_offsets = member.committed_offsets.of_reader(scope, "r").await.unwrap();
        assert_eq!(committed_offsets, [(id, committed.clone())]);
        assert_eq!(member.committed_offsets.of_reader(scope, "nobody").await.unwrap(), []);
        // Only the leader of the coordinator range has a barrier.
        if member.committed_offsets.read_barrier(scope).await.is_ok() {
            assert_eq!(member.committed_offsets.local_readers(scope, |_| true), ["r"]);
            leaders += 1;
        }
        let all = member.committed_offsets.in_topic(&topic).await.unwrap();
        assert_eq!(all, [("r".to_owned(), 1, committed.clone())]);
        let (kept, missed) = member.committed_offsets.in_scopes(&[scope].into(), topic.id).await;
        assert_eq!(
            (kept, missed),
            (vec![(scope, "r".to_owned(), 1, committed.clone())], None)
        );
        let (others, _) = member
            .committed_offsets
            .in_scopes(&[ScopeKey(99)].into(), topic.id)
            .await;
        assert_eq!(others, []);
    }
    assert_eq!(leaders, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_deleted_from_any_member() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let index = trio.partition_of(&topic, 2);
    trio.append(&topic, index, &[1; 9]).await;
    let broker = &trio.get(1).broker;
    assert_eq!(
        broker
            .deleter
            .delete_records(&topic, index, Some(Offset(4)))
            .await
            .unwrap(),
        Offset(4)
    );
    assert!(
        broker
            .deleter
            .delete_records(&topic, index, Some(Offset(10)))
            .await
            .is_err()
    );
    assert_eq!(
        broker.deleter.delete_records(&topic, index, None).await.unwrap(),
        Offset(9)
    );
}

fn offsets() -> impl Strategy<Value = PartitionOffsets> {
    (0..50i64, 0..50i64, 0..50i64, any::<i32>(), any::<u64>()).prop_map(|(start, more, rest, leader_epoch, size)| {
        PartitionOffsets {
            log_start: Offset(start),
            high_watermark: Offset(start + more),
            log_end: Offset(start + more + rest),
            leader_epoch,
            size,
        }
    })
}

fn responded<T: Clone + std::fmt::Debug + 'static>(
    good: impl Strategy<Value = T> + 'static,
) -> impl Strategy<Value = Result<T, u8>> {
    prop_oneof![good.prop_map(Ok), (1..6u8).prop_map(Err)]
}

fn refused(kind: u8) -> AccessError {
    match kind {
        1 => AccessError::NotLeader,
        2 => AccessError::FencedEpoch,
        3 => AccessError::UnknownEpoch,
        4 => AccessError::Read(ReadError::OutOfRange {
            requested: Offset(1),
            log_start: Offset(2),
            log_end: Offset(3),
        }),
        _ => AccessError::Read(ReadError::Storage {
            file: "f".into(),
            position: 4,
            why: "torn".into(),
        }),
    }
}

fn query() -> impl Strategy<Value = OffsetQuery> {
    prop_oneof![
        Just(OffsetQuery::Offsets),
        Just(OffsetQuery::Earliest),
        any::<i64>().prop_map(OffsetQuery::ByTimestamp),
        Just(OffsetQuery::MaxTimestamp),
        any::<i32>().prop_map(OffsetQuery::EpochEnd),
        any::<i64>().prop_map(|at| OffsetQuery::AppendTime(Offset(at))),
        any::<i64>().prop_map(OffsetQuery::Since),
    ]
}

fn fetch() -> impl Strategy<Value = RemoteFetchRequest> {
    let id = (any::<u64>(), any::<u32>()).prop_map(|(topic, index)| PartitionId::new(topic, index));
    let part = (id, any::<i64>(), any::<usize>(), any::<i32>(), any::<i32>()).prop_map(
        |(partition, offset, max_bytes, leader_epoch, last_fetched_epoch)| {
            let from = FetchFrom {
                offset: Offset(offset),
                max_bytes,
                leader_epoch,
                last_fetched_epoch,
            };
            (partition, from)
        },
    );
    let parts = proptest::collection::vec(part, 0..4);
    (any::<u32>(), any::<usize>(), any::<usize>(), any::<bool>(), parts).prop_map(
        |(wait_ms, min_bytes, max_bytes, first_whole, parts)| RemoteFetchRequest {
            wait: Duration::from_millis(wait_ms.into()),
            min_bytes,
            max_bytes,
            first_whole,
            parts,
        },
    )
}

/// Encodes and decodes a result as if it were sent to another member, and compares both values with `same`.
fn round_trip<T: PartitionResult>(
    result: Result<T, u8>,
    same: impl FnOnce(&T, &T) -> bool,
) -> Result<(), TestCaseError> {
    let result = result.map_err(refused);
    match (&result, &decode::<T>(encode(&result))) {
        (Ok(sent), Ok(received)) => prop_assert!(same(sent, received)),
        (Err(sent), Err(received)) => prop_assert_eq!(sent.to_string(), received.to_string()),
        _ => prop_assert!(false, "an error became a result, or a result an error"),
    }
    Ok(())
}

proptest! {
    #[test]
    fn requests_round_trip(fetch in fetch(), query in query()) {
        prop_assert_eq!(RemoteFetchRequest::from(RecordFetch::from(fetch.clone())), fetch);
        prop_assert_eq!(OffsetQuery::from(Find::from(query)), query);
    }

    #[test]
    fn fetched_partitions_round_trip(responded in responded((offsets(), any::<Option<(i32, i64)>>(), any::<u16>()))) {
        let fetched = responded.map(|(offsets, diverging, bytes)| Fetched {
            offsets,
            diverging: diverging.map(|(epoch, end)| (epoch, Offset(end))),
            slice: Slice { bytes: usize::from(bytes), next: offsets.log_end, ..Slice::default() },
        });
        round_trip(fetched, |a, b| {
            (a.offsets, a.diverging, a.slice.bytes, a.slice.next)
                == (b.offsets, b.diverging, b.slice.bytes, b.slice.next)
        })?;
    }

    #[test]
    fn offset_query_results_round_trip(responded in responded((offsets(),
        any::<Option<(i64, Option<i64>, Option<i32>)>>()))) {
        let to_match =
            |(at, timestamp, leader_epoch)| crate::OffsetMatch { offset: Offset(at), timestamp, leader_epoch };
        round_trip(responded.map(|(offsets, found)| OffsetQueryResult { offsets, found: found.map(to_match) }),
            PartialEq::eq)?;
    }

    #[test]
    fn batch_runs_round_trip(responded in responded((offsets(), any::<i64>(), any::<Vec<(i64, Vec<u8>)>>()))) {
        let run = responded.map(|(offsets, from, batches)| BatchRun {
            offsets,
            from: Offset(from),
            batches: batches.into_iter().map(|(append_ms, batch)| crate::StoredBatch { append_ms, id_ms: None,
                bytes: Bytes::from(batch) }).collect(),
        });
        round_trip(run, |a, b| (a.offsets, a.from, &a.batches) == (b.offsets, b.from, &b.batches))?;
    }
}
