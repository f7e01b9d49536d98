//! A forced recovery of a replica that has fetched the records of a snapshot, but has not installed it.

use super::*;
use cluster::raft::{HostConfig, RangeHost, Start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_records_follow_the_fetched_ones() {
    let id = partition(1, 0);
    let write = |count| append(5, vec![(id, batch(None, count))]);
    let idempotent = |count| append(5, vec![(id, batch(Some((9, 0, 0)), count))]);
    // The two surviving entries have the term 1000. They end within the fetched records, or beyond them.
    for (term, surviving, end, crashes) in [(1000, 2, 5, false), (1, 2, 5, true), (1500, 7, 14, false)] {
        let mut leader = node();
        leader.apply(1, term, write(2));
        leader.apply(2, term, write(3));
        let mut replica = node();
        let snapshot = leader.machine.snapshot().unwrap();
        let fetch = replica.machine.prefetch(snapshot, 0, LocalFetcher::new(&[&leader]));
        fetch.unwrap()().unwrap();
        replica = replica.crash();

        let host = RangeHost::open(Arc::new(MemoryFs::new(1)), Path::new("/wal"), ME, HostConfig::default());
        let host = host.await.unwrap();
        replica.machine = replica.machine.adopt_records_if_alone(&host).unwrap();
        assert!(replica.machine.has_unapplied_records(), "the replica is not alone yet");
        host.force_sole_voter(RANGE, None).await.unwrap();
        host.force_command(RANGE, idempotent(surviving)).await.unwrap();
        host.force_command(RANGE, write(surviving)).await.unwrap();
        host.force_sole_voter(RANGE, None).await.unwrap();
        replica.machine = replica.machine.adopt_records_if_alone(&host).unwrap();
        if crashes {
            replica = replica.crash();
        }

        let range = host
            .start(RANGE, Box::new(replica.machine), Start::Restart)
            .await
            .unwrap();
        range.leadership().wait_for(|now| now.serves_here).await.unwrap();
        // A retry of the first surviving entry is stored, because that entry may have been a replaced one.
        let response = range.propose(idempotent(surviving)).await.unwrap();
        assert_eq!(stored(verdicts(&response).remove(0)), (end, false));
        assert_eq!(replica.logs.partition(id).log_end().0, end + surviving as i64);
        assert!(content(&replica.logs, id).starts_with(&leader.content(id)));
        assert!(
            host.progress(RANGE).unwrap().purged.is_some(),
            "no replica may replay the log"
        );
        host.shutdown().await;
    }
}
