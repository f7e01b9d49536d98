//! Every kind of TessariQL statement pays for its work, and has its changes audited.

use super::*;
use ql::ast::{Administration, BackupStatement, ConsumeStep, Declaration, Info, QueueAction, Statement};
use std::collections::BTreeSet;
use strum::VariantNames;

/// One statement of each kind, in an order in which all succeed. The letters say what must happen: `r` and `w` stand
/// for a charge to the read and the write quota, and `a` for one line in the audit log.
const STATEMENTS: &str = "\
--- USE NAMESPACE shop DATABASE db
-w- CREATE t = { n: 1 }
-w- INSERT INTO t (n) VALUES (2), (3)
-w- PRODUCE INTO t { key: 'k', value: 'v' }
r-- READ FROM t
r-- READ FROM t WHERE VALUE CONTAINS 'absent'
rw- READ FROM t FOR CONSUMER 'reader'
rwa READ FROM t FOR CONSUMER 'reader' AFTER 1
r-- READ OFFSETS FROM t
r-- READ BATCHES FROM t OFFSETS [[0, 0]]
rwa COMMIT GROUP 'g' ON t OFFSETS [[0, NONE, 1]]
r-- RESET GROUP 'g' ON t TO LATEST PREVIEW
rwa RESET GROUP 'g' ON t TO LATEST
rwa COPY GROUP 'g' TO 'h'
rwa DROP OFFSETS FOR GROUP 'h' ON t
rwa DEFINE GROUP 'workers' ON TOPIC t ACK DEADLINE 1h IN FLIGHT 10
--a ALTER GROUP 'workers' ON TOPIC t DELIVERIES 5
rw- READ FROM t FOR CONSUMER 'workers'
-w- ACK t FOR CONSUMER 'workers' AT 1
-w- NACK t FOR CONSUMER 'workers' AT 2
-wa ALTER GROUP 'workers' ON TOPIC t START AT 1
--- INFO FOR STORE
--- INFO FOR NAMESPACE
--- INFO FOR DATABASE
--- INFO FOR TOPICS
--- INFO FOR TOPIC t
--- INFO FOR NODE
--- INFO FOR HEALTH
--- INFO FOR LOAD
--- INFO FOR HISTORY
--- INFO FOR DIAGNOSTICS
--- INFO FOR QUOTAS
--- INFO FOR SETUP
--- INFO FOR BACKUP
--- INFO FOR USERS
--- INFO FOR USER root
--- INFO FOR GROUPS
--- INFO FOR GROUP 'g'
--- INFO FOR QUEUES
--- INFO FOR CLIENTS
--a DROP GROUP 'workers' ON TOPIC t
rwa DROP GROUP 'g'
r-- TRIM TOPIC t TO LATEST PREVIEW
rwa TRIM TOPIC t TO LATEST
--a DEFINE NAMESPACE n
--a ALTER NAMESPACE n REPLICATION NONE
--a ALTER NAMESPACE n DEFAULT RETAIN 1d
--a DROP NAMESPACE n
--a DEFINE DATABASE d
--a DROP DATABASE d
--a BEGIN; DEFINE TOPIC u; COMMIT
--- BEGIN; DEFINE TOPIC v; CANCEL
--- PLAN; DEFINE TOPIC u RETAIN 2d
--a APPLY 'PLANID'; DEFINE TOPIC u RETAIN 2d
--a ALTER TOPIC u RETAIN 1d
--a ALTER TOPIC u COMPACT
--a DEFINE USER ada ROLE none PASSWORD 'correct horse'
--a GRANT READ ON t TO ada
--a REVOKE READ ON t FROM ada
--a ALTER USER ada SET ROLE viewer
--a ALTER QUOTA FOR USER ada READ 1
--a DROP USER ada
--a ALTER STORE BACKUP EVERY 1h
--- BACKUP STORE
--a BACKUP STORE FORCE
--- CHECK BACKUP
--a DROP TOPIC u
--a RESTORE TOPIC shop.db.t AS restored
--a CANCEL RESTORE
--a ALTER STORE BACKUP NONE
--a ALTER STORE PAUSE MOVES
--a ALTER STORE HOLD VERSION
--- ALTER STORE GIVE UP RANGE 1
--a DEFINE REPLICA first AT 'db-1.internal:9180' NODE 'THIS'
--a DEFINE REPLICA second AT 'db-2.internal:9180'
--a ALTER REPLICA second LEADS 3
--a ALTER REPLICA second CANCEL DROP
--a DROP REPLICA second
--a DEFINE NODE ROLES serving, writable, coordinating";

pub(super) fn statements() -> impl Iterator<Item = (&'static str, &'static str)> {
    STATEMENTS.lines().filter_map(|line| line.split_once(' '))
}

/// The variant of a statement, and of its part that selects what it does.
fn kinds(statement: &Statement) -> Vec<String> {
    let (outer, inner): (&str, Option<&str>) = match statement {
        Statement::Consume(consume) => (statement.into(), Some((&consume.step).into())),
        Statement::Queue(queue) => (statement.into(), Some((&queue.action).into())),
        Statement::Info(info) => (statement.into(), Some(info.into())),
        Statement::Declare(declaration) => (statement.into(), Some(declaration.into())),
        Statement::Administer(change) => (statement.into(), Some(change.into())),
        Statement::Backup(backup) => (statement.into(), Some(backup.into())),
        _ => (statement.into(), None),
    };
    let inner = inner.map(|inner| format!("{outer}::{inner}"));
    inner.into_iter().chain([outer.to_owned()]).collect()
}

#[test]
fn the_list_has_every_kind_of_statement() {
    let mut missing: BTreeSet<String> = Statement::VARIANTS.iter().map(|kind| (*kind).to_owned()).collect();
    for (outer, variants) in [
        ("Consume", ConsumeStep::VARIANTS),
        ("Queue", QueueAction::VARIANTS),
        ("Info", Info::VARIANTS),
        ("Declare", Declaration::VARIANTS),
        ("Administer", Administration::VARIANTS),
        ("Backup", BackupStatement::VARIANTS),
    ] {
        missing.extend(variants.iter().map(|inner| format!("{outer}::{inner}")));
    }
    for (_, script) in statements() {
        let script = script.replace("THIS", &"7".repeat(32));
        for located in ql::parse(&script, &Default::default()).unwrap_or_else(|error| panic!("{script}: {error}")) {
            for kind in kinds(&located.statement) {
                missing.remove(&kind);
            }
        }
    }
    assert_eq!(missing, BTreeSet::new());
}

#[test]
#[ignore = "slow"]
fn every_statement_is_charged_and_audited_as_listed() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("file://{}", bucket.path().display());
    let node_id = "7".repeat(32);
    let store = SharedStore::start(&["--log-format", "json", "--bucket", &url, "--node-id", &node_id]);
    // Any work exceeds these rates, and each user has its own.
    store.own("ALTER QUOTA FOR DEFAULT USER READ 1 WRITE 60");
    // Statements that are not charged run as a user that is far above both quotas.
    let mut debtor = store.user("debtor", "ROLE owner");
    store.own("ALTER QUOTA FOR USER debtor WRITE 1");
    assert_eq!(produce(&mut debtor, "shop.other.t"), 0);
    assert_eq!(store.try_as("debtor", "READ FROM shop.other.t").0, 200);
    for script in ["CREATE shop.other.t = { n: 1 }", "READ FROM shop.other.t"] {
        assert_eq!(store.try_as("debtor", script).0, 503, "{script}");
    }

    let throttled = |quota: &str| {
        let series = format!("tessaridb_throttled_requests_total{{quota=\"{quota}\"}}");
        store.metric(&series)
    };
    let mut faults = Vec::new();
    let mut plan_id = String::new();
    for (n, (expected, script)) in statements().enumerate() {
        let mut user = "debtor".to_owned();
        if !expected.starts_with("--") {
            user = format!("user{n}");
            store.user(&user, "ROLE owner");
        }
        let lines = store.changes_of(&user).len();
        let (read, written) = (throttled("read"), throttled("write"));
        let script = format!("USE NAMESPACE shop DATABASE db; {}", script.replace("THIS", &node_id));
        let (status, body) = store.try_as(&user, &script.replace("PLANID", &plan_id));
        let id = body.split_once(" id: '").and_then(|(_, rest)| rest.split('\'').next());
        plan_id = id.unwrap_or_default().to_owned();
        let seen = format!(
            "{}{}{}",
            if throttled("read") > read { "r" } else { "-" },
            if throttled("write") > written { "w" } else { "-" },
            match store.changes_of(&user).len() - lines {
                0 => "-".to_owned(),
                count => "a".repeat(count),
            }
        );
        // A single node has no lost range. `cluster::lost_ranges` checks the audit line.
        let is_refused = script.contains("GIVE UP");
        if (status != 200) != is_refused || seen != expected {
            faults.push(format!("{script}: {seen} instead of {expected}; {status} {body}"));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
