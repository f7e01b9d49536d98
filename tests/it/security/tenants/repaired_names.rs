//! A name that is not UTF-8 is repaired, as in Kafka. It must not get the permissions of the name that it becomes.

use super::*;
use crate::support::requests::{LATIN1, call_in_latin1};
use cluster::catalog::{Operation, ResourceKind};
use harness::cluster::Cluster;

const REPAIRED: &str = "caf\u{fffd}";

fn describe_latin1_group(wire: &mut Wire) -> i16 {
    let request = DescribeGroupsRequest::default().with_groups(vec![group(LATIN1)]);
    let response: DescribeGroupsResponse = call_in_latin1(wire, ApiKey::DescribeGroups, 5, &request);
    response.groups[0].error_code
}

#[test]
fn a_repaired_group_id_needs_a_grant_that_covers_all_its_originals() {
    let store = SharedStore::start(PLAIN);
    let mut owner = store.wire("root");
    let mut app = store.user("app", "ON shop.db ROLE none");
    let mut grant = |pattern, name| {
        let acl = acl("app", Operation::All, ResourceKind::Group, pattern, name);
        assert_eq!(create_acls(&mut owner, vec![acl]), 0);
    };
    for name in ["caf", "caf?", "caf\u{e9}", REPAIRED] {
        grant(LITERAL, name);
    }
    grant(PREFIXED, REPAIRED);
    assert_eq!(describe_latin1_group(&mut app), 30);
    assert_eq!(delete_group(&mut app, REPAIRED), 69, "the valid name keeps its grant");
    grant(PREFIXED, "caf");
    assert_eq!(describe_latin1_group(&mut app), 0);
}

/// The coordinator gets the repaired id, so the member that has repaired it must check the request's whole permission.
#[test]
#[ignore = "slow"]
fn a_repaired_group_id_gets_no_grant_through_another_member() {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    let first = &cluster.nodes[0];
    first.script(&format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
    let define = format!("DEFINE USER app ON shop.orders ROLE viewer PASSWORD '{PASSWORD}'");
    first.script_as("root", PASSWORD, &define);
    let grant = acl("app", Operation::Read, ResourceKind::Group, LITERAL, REPAIRED);
    let mut owner = Wire::authenticated(first.kafka, "root", PASSWORD);
    assert_eq!(create_acls(&mut owner, vec![grant]), 0);
    let key = ApiKey::AlterShareGroupOffsets;
    let reset = |id| AlterShareGroupOffsetsRequest::default().with_group_id(group(id));
    for node in &cluster.nodes {
        let mut app = Wire::authenticated(node.kafka, "app", PASSWORD);
        until("the valid name has its grant", || {
            let response: AlterShareGroupOffsetsResponse = app.call(key, 0, &reset(REPAIRED));
            response.error_code == 0
        });
        let response: AlterShareGroupOffsetsResponse = call_in_latin1(&mut app, key, 0, &reset(LATIN1));
        assert_eq!(response.error_code, 30);
    }
}

#[test]
fn a_repaired_topic_name_is_no_topic() {
    let store = SharedStore::start(&["--kafka-plain-names", "--kafka-auto-create"]);
    let mut app = store.user("app", "ON shop.db ROLE editor");
    assert_eq!([create_topic(&mut app, "caf"), create_topic(&mut app, "caf_")], [0, 0]);
    assert_eq!(create_topic(&mut app, REPAIRED), 17);
    let request = produce_request(LATIN1, uuid::Uuid::nil());
    let response: ProduceResponse = call_in_latin1(&mut app, ApiKey::Produce, 9, &request);
    assert_eq!(response.responses[0].partition_responses[0].error_code, 3);
}

#[test]
fn no_acl_is_created_for_a_repaired_name() {
    let store = SharedStore::start(PLAIN);
    let mut app = store.user("app", "ON shop.db ROLE none");
    let acls = [LATIN1, "good"].map(|name| acl("app", Operation::All, ResourceKind::Group, LITERAL, name));
    let request = CreateAclsRequest::default().with_creations(acls.into());
    let response: CreateAclsResponse = call_in_latin1(&mut store.wire("root"), ApiKey::CreateAcls, 3, &request);
    assert_eq!(Vec::from_iter(response.results.iter().map(|r| r.error_code)), [42, 0]);
    assert_eq!(delete_group(&mut app, REPAIRED), 30);
}
