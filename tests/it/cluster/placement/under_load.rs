//! Twelve members grow by three, lose one, and restart one by one, while clients write and read.
//!
//! The test prints how long producers waited. A wait is the time between two acknowledgements in a partition, so it
//! includes the half second between two records. `TESSARIDB_SAVE_LOGS` names a file for the members' logs.
//!
//! ```text
//! RUST_TEST_NOCAPTURE=1 tests/with-tools --alone placement::under_load
//! ```

use crate::cluster::growth::is_even;
use crate::support::load::Stream;
use crate::support::steady_clients::SteadyClients;
use harness::cluster::{Cluster, alone};
use harness::paths;
use harness::wait::{TIMEOUT, poll};
use std::time::{Duration, Instant, SystemTime};

const STREAM: Stream = Stream {
    topic: "shop.orders.events",
    partitions: 30,
    interval: Duration::from_millis(500),
};
/// Enough that the new members get even shares only through splits.
const IDLE_PARTITIONS: usize = 90;
const LONG_WAIT: Duration = Duration::from_secs(5);
/// The defaults of librdkafka.
const STOCK_RETRIES: &[(&str, &str)] = &[
    ("reconnect.backoff.ms", "100"),
    ("reconnect.backoff.max.ms", "10000"),
    ("retry.backoff.ms", "100"),
    ("retry.backoff.max.ms", "1000"),
];

/// In UTC, as in the members' logs.
fn time_of_day(at: Instant) -> String {
    let seconds = (SystemTime::UNIX_EPOCH.elapsed().expect("a clock") - at.elapsed()).as_secs();
    format!(
        "{:02}:{:02}:{:02}",
        seconds / 3600 % 24,
        seconds / 60 % 60,
        seconds % 60
    )
}

/// Makes a change, waits until all clients go on, and prints the producers' waits.
fn run_phase(phase: &str, clients: &SteadyClients, change: impl FnOnce()) {
    let start = Instant::now();
    change();
    clients.until_progress();
    let mut waits = clients.acknowledged.waits(start);
    waits.retain(|(_, length, _)| *length > LONG_WAIT);
    waits.sort_unstable();
    for (from, length, partition) in waits {
        eprintln!(
            "{phase}: partition {partition} waited {length:.1?} from {}",
            time_of_day(from)
        );
    }
    let longest = clients.acknowledged.longest_wait(start);
    eprintln!(
        "{phase} took {:.1?}; the longest wait was {longest:.1?}",
        start.elapsed()
    );
}

/// Growth may take dozens of splits, one after the other.
fn until_even(cluster: &Cluster, members: usize) {
    let outcome = poll(5 * TIMEOUT, || {
        // Frequent requests would take CPU time from the members.
        std::thread::sleep(STREAM.interval);
        match cluster.nodes[0].ask("INFO FOR NODE") {
            Some((200, reported)) if is_even(&reported, members) => Ok(()),
            other => Err(other),
        }
    });
    outcome.expect("the members have even shares");
}

#[test]
#[ignore = "slow; alone"]
fn twelve_members_grow_lose_one_and_roll_and_no_client_sees_an_error() {
    let _alone = alone();
    let mut cluster = Cluster::start(15);
    cluster.add_members(0..12);
    cluster.define_topic_among(12, "events", STREAM.partitions);
    cluster.define_topic_among(12, "idle", IDLE_PARTITIONS);
    until_even(&cluster, 12);
    let clients = SteadyClients::start(&cluster.nodes[..3], STREAM, STOCK_RETRIES);
    clients.until_progress();
    let start = Instant::now();

    run_phase("growth", &clients, || {
        cluster.add_members(12..15);
        until_even(&cluster, 15);
    });
    // One of the first five, which vote on the catalog.
    let lost = 4;
    run_phase("death", &clients, || cluster.nodes[lost].kill());
    run_phase("healing", &clients, || {
        cluster.drop_member(0, lost);
        until_even(&cluster, 14);
    });
    let dead = cluster.nodes.remove(lost);
    run_phase("roll", &clients, || cluster.roll_to(paths::broker(), |_| {}));

    eprintln!(
        "the longest wait of all was {:.1?}",
        clients.acknowledged.longest_wait(start)
    );
    if let Some(file) = std::env::var_os("TESSARIDB_SAVE_LOGS") {
        std::fs::write(file, [cluster.logs(), dead.log()].join("\n---\n")).expect("a file");
    }
    let acknowledged = clients.finish();
    acknowledged.check(&cluster.nodes[0].bootstrap(), STREAM.topic, STREAM.partitions as i32);
}
