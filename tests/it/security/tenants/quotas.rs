//! The quotas of databases and namespaces.

use super::*;
use crate::support::requests;
use harness::cluster::Cluster;
use harness::requests::produce_request;

const KAFKA_STORAGE_ERROR: i16 = 56;

/// Produces 100 kB, and returns `throttle_time_ms`.
fn write(wire: &mut Wire, name: &str) -> i32 {
    let request = produce_request(-1, name, &[(0, requests::large(100_000))]);
    let response: ProduceResponse = wire.call(ApiKey::Produce, 9, &request);
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    response.throttle_time_ms
}

#[track_caller]
fn assert_refused(store: &SharedStore, user: &str, script: &str, status: u16, why: &str) {
    let response = store.try_as(user, script);
    assert!(
        response.0 == status && response.1.contains(why),
        "{script}: {response:?}"
    );
}

#[test]
fn a_new_user_does_not_escape_the_rates_of_its_database_on_any_port() {
    let store = SharedStore::start(&[]);
    store.own("ALTER QUOTA FOR DATABASE shop.db WRITE 10 READ 10; ALTER QUOTA FOR DEFAULT USER WRITE 100000000");
    assert_eq!(
        write(&mut store.user("lead", "ON shop.db ROLE owner"), "shop.db.t"),
        50_000
    );
    assert_eq!(fetch(&mut store.wire("lead"), "shop.db.t"), 0);

    let mut second = store.user("second", "ON shop.db ROLE editor");
    assert!(requests::records(&requests::fetch_one(&mut second, "shop.db.t", 0)).is_empty());
    assert_ne!(produce(&mut second, "shop.db.t"), 0);
    for command in ["XADD shop.db.t * v 1", "XRANGE shop.db.t - +"] {
        let reply = store.try_redis("second").unwrap().run(command);
        assert!(reply.contains("above its quota"), "{reply}");
    }
    for script in ["CREATE t = { v: 1 }", "READ FROM t"] {
        assert_refused(&store, "second", script, 503, "above its quota");
    }
    assert_eq!(
        store.try_as("lead", "ALTER QUOTA FOR DATABASE shop.db WRITE NONE").0,
        403
    );
    assert_eq!(
        write(&mut store.user("other", "ON shop.other ROLE editor"), "shop.other.t"),
        0
    );
}

#[test]
fn a_new_database_does_not_escape_the_quotas_of_its_namespace() {
    let store = SharedStore::start(&[]);
    store.own("ALTER QUOTA FOR NAMESPACE shop WRITE 10 STORAGE 50000");
    assert_eq!(
        write(&mut store.user("lead", "ON NAMESPACE shop ROLE owner"), "shop.db.t"),
        50_000
    );
    store.own("USE NAMESPACE shop; DEFINE DATABASE fresh; DEFINE TOPIC shop.fresh.t");
    store.user("second", "ON shop.fresh ROLE editor");
    assert_refused(&store, "second", "CREATE t = { v: 1 }", 503, "above its quota");
    let mut root = store.wire("root");
    until("the namespace is full", || {
        produce(&mut root, "shop.fresh.t") == KAFKA_STORAGE_ERROR
    });
    assert_eq!(
        write(&mut store.user("other", "ON legacy.db ROLE editor"), "legacy.db.t"),
        0
    );
}

#[test]
fn a_team_does_not_use_up_the_quota_of_another_teams_client_id() {
    let store = SharedStore::start(&[]);
    store.own("ALTER QUOTA FOR DEFAULT CLIENT WRITE 1000");
    assert_eq!(
        write(&mut store.user("ada", "ON shop.db ROLE editor"), "shop.db.t"),
        50_000
    );
    assert_eq!(
        produce(&mut store.user("other", "ON shop.other ROLE editor"), "shop.other.t"),
        0
    );
}

#[test]
fn a_full_database_refuses_writes_on_all_ports_until_it_has_capacity() {
    let store = SharedStore::start(&[]);
    store.own("ALTER QUOTA FOR DATABASE shop.db STORAGE 50000");
    let mut kafka = store.user("lead", "ON shop.db ROLE owner");
    write(&mut kafka, "shop.db.t");
    until("the database is measured", || {
        store.own("INFO FOR QUOTAS").contains("stored: 100")
    });

    assert_eq!(produce(&mut kafka, "shop.db.t"), KAFKA_STORAGE_ERROR);
    let mut redis = store.try_redis("lead").unwrap();
    assert!(redis.run("XADD shop.db.t * v 1").contains("storage quota"));
    assert_refused(
        &store,
        "lead",
        "DEFINE TOPIC u; CREATE u = { v: 1 }",
        409,
        "storage quota",
    );
    assert_eq!(redis.run("XLEN shop.db.t"), ":1");
    assert_eq!(offset_commit(&mut kafka, "g", "shop.db.t"), 0);
    assert_served(&mut store.user("other", "ON shop.other ROLE editor"), "shop.other.t");

    assert_eq!(redis.run("XTRIM shop.db.t MAXLEN 0"), ":1");
    until("the database has capacity", || produce(&mut kafka, "shop.db.t") == 0);
}

#[test]
#[ignore = "slow"]
fn each_member_counts_the_partitions_of_all_leaders() {
    // Extents count too, although they are not in the files of their partitions.
    let cluster = Cluster::form_with_arguments(3, &["--extent-bytes=65536"]);
    cluster.define_topic("t", 6);
    cluster.anywhere(&[0], "ALTER QUOTA FOR DATABASE shop.orders STORAGE 590000");
    for index in 0..6 {
        until("the partition takes a batch", || {
            let mut wire = Wire::connect(cluster.nodes[0].kafka);
            requests::produce(&mut wire, "shop.orders.t", &[(index, requests::large(100_000))])[0].error_code == 0
        });
    }
    cluster.wait_for("all have measured", &[0, 1, 2], "INFO FOR QUOTAS", |info| {
        info.contains("stored: 60")
    });
    let create = "CREATE shop.orders.t = { id: 1 }";
    for node in 0..3 {
        assert!(cluster.verdict(node, create).1.contains("storage quota"));
    }
    let raised = cluster.verdict(
        1,
        &format!("ALTER QUOTA FOR DATABASE shop.orders STORAGE 9000000; {create}"),
    );
    assert_eq!(raised.0, 200, "{raised:?}");
}

#[test]
fn a_quota_needs_its_database_and_outlives_it() {
    let mut store = SharedStore::start(&[]);
    for (quota, why) in [
        ("DATABASE shop.typo WRITE 1", "typo"),
        ("USER root STORAGE 1", "only a database"),
    ] {
        let (status, body) = store.try_as("root", &format!("ALTER QUOTA FOR {quota}"));
        assert!(status != 200 && body.contains(why), "{body}");
    }
    store.own("ALTER QUOTA FOR DATABASE shop.db WRITE 10");
    store.node.kill();
    store.node.restart();
    store.own("USE NAMESPACE shop; DROP TOPIC shop.db.t; DROP DATABASE db; DEFINE DATABASE db; DEFINE TOPIC shop.db.t");
    assert_eq!(
        write(&mut store.user("ada", "ON shop.db ROLE editor"), "shop.db.t"),
        50_000
    );
    let listed: DescribeClientQuotasResponse =
        store
            .wire("root")
            .call(ApiKey::DescribeClientQuotas, 1, &DescribeClientQuotasRequest::default());
    assert_eq!(listed.entries, Some(Vec::new()));
}
