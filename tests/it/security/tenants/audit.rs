//! The audit log has every change, from every port.

use super::*;

#[test]
fn each_change_is_logged_once_with_its_user_and_the_full_name() {
    let store = SharedStore::start(&["--kafka-plain-names", "--kafka-auto-create", "--log-format", "json"]);
    let mut wire = store.user("ada", "ON shop.db ROLE editor");
    let codes = [
        create_topic(&mut wire, "new"),
        metadata(&mut wire, Some("used"), uuid::Uuid::nil()),
        incremental_alter_configs(&mut wire, OF_TOPIC, "t"),
        delete_records(&mut wire, "t"),
        offset_commit(&mut wire, "g", "t"),
        offset_commit(&mut wire, "g", "used"),
        offset_delete(&mut wire, "g", "used"),
        delete_topic(&mut wire, Some("new"), uuid::Uuid::nil()),
    ];
    assert_eq!(codes, [0; 8]);
    assert_eq!(
        store
            .try_as(
                "ada",
                "RESET GROUP 'g' ON t TO EARLIEST; ALTER TOPIC t RETAIN 1h; DROP TOPIC used"
            )
            .0,
        200
    );
    assert_eq!(store.try_as("ada", "DEFINE TOPIC t").0, 409);
    assert_eq!(delete_group(&mut wire, "g"), 0);
    let mut redis = crate::resp::wire::Wire::connect(store.node.resp);
    redis.ask(&["AUTH", "ada", PASSWORD]);
    for _ in 0..3 {
        redis.ask(&["XADD", "t", "MAXLEN", "1", "*", "a", "1"]);
    }
    assert_eq!(redis.ask(&["XTRIM", "t", "MAXLEN", "0"]), ":1");

    until("the last change is logged", || store.node.log().contains("xtrim"));
    let log = store.node.log();
    let changes: Vec<&str> = log
        .lines()
        .filter(|line| line.contains(r#""outcome":"done""#) && line.contains(r#""user":"ada""#))
        .collect();
    let expected = [
        "CreateTopics: shop.db.new with 1 partitions",
        "Metadata: create shop.db.used",
        "IncrementalAlterConfigs: topic shop.db.t: retention.ms=86400000",
        "DeleteRecords: shop.db.t partition 0 up to offset 0",
        "OffsetCommit: g in shop.db.t",
        "OffsetDelete: g in shop.db.used",
        "DeleteTopics: shop.db.new",
        "RESET GROUP 'g' ON shop.db.t TO EARLIEST",
        "ALTER TOPIC shop.db.t RETAIN 1h",
        "DROP TOPIC shop.db.used",
        "DeleteGroups: g",
        "xadd: shop.db.t/0 MAXLEN 1",
        "xtrim: shop.db.t/0 MAXLEN 0",
    ];
    assert_eq!(changes.len(), expected.len(), "{changes:#?}");
    for (line, what) in changes.iter().zip(expected) {
        assert!(line.contains(what), "{what}: {line}");
    }
}

#[test]
fn a_client_can_not_forge_a_line() {
    let store = SharedStore::start(&[]);
    let mut wire = store.wire("root");
    let id = "g\nforged";
    let joined: JoinGroupResponse = wire.call(ApiKey::JoinGroup, 3, &join_request(id, "shop.db.t", ""));
    let leave = LeaveGroupRequest::default()
        .with_group_id(group(id))
        .with_member_id(joined.member_id);
    wire.call::<_, LeaveGroupResponse>(ApiKey::LeaveGroup, 1, &leave);
    until("the log names the group", || store.node.log().contains("forged"));
    assert!(!store.node.log().contains("\nforged"));
}
