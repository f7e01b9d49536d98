//! MirrorMaker 2 copies records, topic settings and a group's offset from one store to another.

use super::store::TestStore;
use super::worker::{FAST_CONNECT, Worker};
use super::{run, until};
use std::collections::BTreeSet;
use std::ops::Range;

/// The group of MirrorMaker's workers, on the target.
const WORKERS: &str = "old-mm2";
const GROUP: &str = "billing";

/// With `offset.lag.max=0`, the end of a partition is translated exactly.
const SETTINGS: &str = "\
clusters=old,new
old->new.enabled=true
new->old.emit.heartbeats.enabled=false
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
sync.group.offsets.enabled=true
sync.topic.acls.enabled=false
replication.factor=-1
checkpoints.topic.replication.factor=-1
heartbeats.topic.replication.factor=-1
offset-syncs.topic.replication.factor=-1
config.storage.replication.factor=-1
offset.storage.replication.factor=-1
status.storage.replication.factor=-1
plugin.discovery=service_load
offset.lag.max=0
emit.checkpoints.interval.seconds=1
sync.group.offsets.interval.seconds=1
sync.topic.configs.interval.seconds=2
refresh.topics.interval.seconds=5
refresh.groups.interval.seconds=5
";

#[test]
#[ignore = "needs Java"]
fn mirroring_resumes_after_kills_on_three_nodes() {
    run(scenario, 3);
}

fn scenario(members: usize) {
    let mut main = TestStore::start(members);
    let mut backup = TestStore::start(members);
    main.topic("payments").create(3);
    pay(&main, 0..100);
    // The offsets of a compacted topic differ from those of its copy, so MirrorMaker must translate the group's offset.
    let customers = main.topic("customers");
    customers.create(1);
    customers.set("cleanup.policy", "compact");
    customers.produce((0..50).map(|number| (format!("c-{}", number % 5), Some(number.to_string()))));
    customers.compact();
    customers.commit(GROUP, 0);

    let mirror = start(&main, &backup);
    until_mirrored(&main, &backup, 100);
    backup.topic("customers").until_setting("cleanup.policy", "compact");
    until(
        "each partition has a stored offset",
        || backup.topic("mm2-offsets.old.internal").table(),
        |offsets| offsets.keys().filter(|key| key.contains("payments")).count() == 3,
    );

    pay(&main, 100..200);
    main.kill_coordinator(GROUP);
    backup.kill_coordinator(WORKERS);
    pay(&main, 200..300);
    until_mirrored(&main, &backup, 300);
    main.restart_killed();
    backup.restart_killed();
    let offsets = backup.topic("mm2-offsets.old.internal");
    let counts = || (offsets.records().len(), offsets.table().len());
    until("a stored offset is obsolete", counts, |(records, keys)| records > keys);

    pay(&main, 300..400);
    drop(mirror);
    offsets.compact();
    let copies = copies_of_first_payment(&backup);
    pay(&main, 400..500);
    let _mirror = start(&main, &backup);
    until_mirrored(&main, &backup, 500);
    assert_eq!(
        copies_of_first_payment(&backup),
        copies,
        "MirrorMaker started from the beginning"
    );

    main.topic("payments").set("retention.ms", "86400000");
    backup.topic("payments").until_setting("retention.ms", "86400000");

    let copy = backup.topic("customers");
    let customers = main.topic("customers");
    customers.produce([("c-0".to_owned(), None)]);
    let expected = customers.table();
    assert_eq!(expected.len(), 4, "{expected:?}");
    until("the tombstone is copied", || copy.table(), |table| *table == expected);
    customers.commit(GROUP, 51);
    let offsets = || {
        (
            copy.committed(GROUP),
            copy.records().last().map(|record| record.offset + 1),
        )
    };
    until("the group is at the end of the copy", offsets, |(committed, end)| {
        committed == end
    });
}

fn start(main: &TestStore, backup: &TestStore) -> Worker {
    let worker: String = FAST_CONNECT.lines().map(|line| format!("new.{line}\n")).collect();
    let main = main.bootstrap();
    let backup = backup.bootstrap();
    let settings = format!("{SETTINGS}{worker}old.bootstrap.servers={main}\nnew.bootstrap.servers={backup}");
    Worker::with_files("org.apache.kafka.connect.mirror.MirrorMaker", &[&settings])
}

fn pay(store: &TestStore, payments: Range<usize>) {
    let record = |number| (format!("p-{number}"), Some(format!("{number}.00")));
    store.topic("payments").produce(payments.map(record));
}

/// Waits until both stores have the same payments in the same partitions and order, apart from duplicates.
fn until_mirrored(main: &TestStore, backup: &TestStore, count: usize) {
    let distinct = |store: &TestStore| -> Vec<_> {
        let mut seen = BTreeSet::new();
        let records = store.topic("payments").records().into_iter();
        records
            .map(|r| (r.partition, r.key, r.value))
            .filter(|record| seen.insert(record.clone()))
            .collect()
    };
    let expected = until(
        "the source has all payments",
        || distinct(main),
        |all| all.len() == count,
    );
    let copied = until(
        "the target has all payments",
        || distinct(backup),
        |all| all.len() >= count,
    );
    assert_eq!(copied, expected);
}

fn copies_of_first_payment(store: &TestStore) -> usize {
    let records = store.topic("payments").records();
    records.iter().filter(|record| record.key == "p-0").count()
}
