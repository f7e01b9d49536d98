//! Permissions that change during connections and waiting requests.

use super::*;
use harness::wait::until;

/// Regression: waiting joins and syncs succeeded although the permission had been revoked.
#[test]
fn waiting_joins_and_syncs_are_authorized_again_before_their_response() {
    let mut node = Node::start();
    let mut owner = node.wire(Owner);
    let mut reader = node.wire(Reader);
    let permissions = |node: &Node, how: &str| {
        node.own(&format!("{how} reader"));
    };
    let requested = join_request("parked", TOPIC, "");
    let first: JoinGroupResponse = owner.call(ApiKey::JoinGroup, 3, &requested);
    assert_eq!(first.error_code, 0);
    let heartbeat = |owner: &mut Wire, generation: i32| -> i16 {
        let request = HeartbeatRequest::default()
            .with_group_id(group("parked"))
            .with_member_id(first.member_id.clone())
            .with_generation_id(generation);
        let response: HeartbeatResponse = owner.call(ApiKey::Heartbeat, 3, &request);
        response.error_code
    };
    let again = join_request("parked", TOPIC, &first.member_id);

    // The reader's JoinGroup waits for the owner's.
    let waits = reader.send(ApiKey::JoinGroup, 3, &requested);
    until("the group rebalances", || {
        heartbeat(&mut owner, first.generation_id) == 27
    });
    permissions(&node, "REVOKE read ON GROUP PREFIX '' FROM");
    let second: JoinGroupResponse = owner.call(ApiKey::JoinGroup, 3, &again);
    assert_eq!((second.error_code, second.members.len()), (0, 2));
    let refused: JoinGroupResponse = reader.receive(ApiKey::JoinGroup, 3, waits);
    assert_eq!((refused.error_code, refused.members.len()), (30, 0));

    // The reader's SyncGroup waits for the leader's.
    permissions(&node, "GRANT read ON GROUP PREFIX '' TO");
    let member = second.members.iter().find(|m| m.member_id != first.member_id);
    let member = member.expect("the reader").member_id.clone();
    let sync = |member: &StrBytes, assigned: &[&StrBytes]| {
        let assigned = assigned.iter().map(|member| {
            sync_group_request::SyncGroupRequestAssignment::default()
                .with_member_id((*member).clone())
                .with_assignment(Bytes::from_static(b"share"))
        });
        SyncGroupRequest::default()
            .with_group_id(group("parked"))
            .with_member_id(member.clone())
            .with_generation_id(second.generation_id)
            .with_assignments(assigned.collect())
    };
    let waits = reader.send(ApiKey::SyncGroup, 3, &sync(&member, &[]));
    permissions(&node, "REVOKE read ON GROUP PREFIX '' FROM");
    let leads: SyncGroupResponse = owner.call(
        ApiKey::SyncGroup,
        3,
        &sync(&first.member_id, &[&member, &first.member_id]),
    );
    assert_eq!((leads.error_code, &leads.assignment[..]), (0, &b"share"[..]));
    let refused: SyncGroupResponse = reader.receive(ApiKey::SyncGroup, 3, waits);
    assert_eq!((refused.error_code, refused.assignment.len()), (30, 0));
}

/// A fetch that starts or continues a session.
fn in_session(wire: &mut Wire, session: i32, epoch: i32, with_topic: bool) -> FetchResponse {
    let mut request = fetch_request(TOPIC, Uuid::nil(), 0, 0)
        .with_session_id(session)
        .with_session_epoch(epoch);
    if !with_topic {
        request.topics.clear();
    }
    wire.call(ApiKey::Fetch, 12, &request)
}

#[test]
fn a_permission_that_is_lost_counts_from_the_next_request_on() {
    let mut node = Node::start();
    node.own("USE NAMESPACE shop DATABASE orders; GRANT read, write ON orders TO revoked");
    let mut wire = node.wire(Revoked);
    assert_eq!(produce(&mut wire, TOPIC), 0);
    let begun = in_session(&mut wire, 0, 0, true);
    let session = begun.session_id;
    assert_ne!(session, 0);
    assert_eq!(begun.responses[0].partitions[0].error_code, 0);

    node.own("USE NAMESPACE shop DATABASE orders; REVOKE write ON orders FROM revoked");
    assert_eq!(produce(&mut wire, TOPIC), 29);
    assert_eq!(fetch(&mut wire, TOPIC), 0);
    node.own("USE NAMESPACE shop DATABASE orders; REVOKE read ON orders FROM revoked");
    // The session still contains the topic.
    let refused = in_session(&mut wire, session, 1, false);
    assert_eq!(refused.responses[0].partitions[0].error_code, 29);
    assert!(
        refused.responses[0].partitions[0]
            .records
            .as_ref()
            .is_none_or(Bytes::is_empty)
    );

    node.own("USE NAMESPACE shop DATABASE orders; GRANT read ON orders TO revoked");
    assert_eq!(
        in_session(&mut wire, session, 2, false).responses[0].partitions[0].error_code,
        0
    );
}

#[test]
fn a_lost_permission_reaches_an_idle_partition_of_a_session() {
    let mut node = Node::start();
    node.own("USE NAMESPACE shop DATABASE orders; GRANT read ON orders TO revoked");
    let mut wire = node.wire(Revoked);
    let session = in_session(&mut wire, 0, 0, true).session_id;
    assert!(in_session(&mut wire, session, 1, false).responses.is_empty());
    node.own("USE NAMESPACE shop DATABASE orders; REVOKE read ON orders FROM revoked");
    let refused = in_session(&mut wire, session, 2, false);
    assert_eq!(refused.responses[0].partitions[0].error_code, 29);
}

#[test]
fn a_waiting_fetch_ends_when_its_permission_is_revoked() {
    let mut node = Node::start();
    let mut owner = node.wire(Owner);
    node.own("USE NAMESPACE shop DATABASE orders; GRANT read ON orders TO revoked");
    let mut wire = node.wire(Revoked);
    // Much longer than the test: only the revoked right can end it.
    let waiting = wire.send(ApiKey::Fetch, 12, &fetch_request(TOPIC, Uuid::nil(), 0, 600_000));
    node.own("USE NAMESPACE shop DATABASE orders; REVOKE read ON orders FROM revoked");
    assert_eq!(produce(&mut owner, TOPIC), 0);
    let response: FetchResponse = wire.receive(ApiKey::Fetch, 12, waiting);
    let partition = &response.responses[0].partitions[0];
    assert_eq!(partition.error_code, 29);
    assert!(partition.records.as_ref().is_none_or(Bytes::is_empty));
}

#[test]
fn dropping_a_user_or_changing_its_password_ends_its_connections() {
    let mut node = Node::start();
    for change in ["DROP USER reader", "ALTER USER editor SET PASSWORD 'another one'"] {
        let caller = if change.contains("reader") { Reader } else { Editor };
        let mut idle = node.wire(caller);
        let mut waiting = node.wire(caller);
        waiting.send(ApiKey::Fetch, 12, &fetch_request(TOPIC, Uuid::nil(), 0, 600_000));
        let mut other = node.wire(Viewer);
        node.own(change);
        assert!(waiting.is_closed(), "{change}");
        assert!(idle.is_closed(), "{change}");
        assert_eq!(list_offsets(&mut other, TOPIC), 0, "{change}: others stay");
        let mut again = Wire::connect(node.process.kafka);
        assert_eq!(again.authenticate(caller.name(), PASSWORD).error_code, 58);
        assert!(again.is_closed());
    }
    let mut editor = Wire::authenticated(node.process.kafka, "editor", "another one");
    assert_eq!(list_offsets(&mut editor, TOPIC), 0);
}

#[test]
fn the_first_user_closes_anonymous_connections() {
    let process = Process::with_database();
    process.script("USE NAMESPACE shop DATABASE orders; DEFINE TOPIC orders");
    let mut unsigned = Wire::connect(process.kafka);
    // An open store accepts any credentials, and treats the user as anonymous.
    let mut signed = Wire::authenticated(process.kafka, "anyone", "anything");
    for wire in [&mut unsigned, &mut signed] {
        assert_eq!(produce(wire, TOPIC), 0);
    }
    process.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
    assert_eq!(produce(&mut unsigned, TOPIC), CLOSED);
    assert_eq!(produce(&mut signed, TOPIC), CLOSED);
    let mut owner = Wire::authenticated(process.kafka, "owner", PASSWORD);
    assert_eq!(produce(&mut owner, TOPIC), 0);
}

#[test]
fn a_refusal_leaves_a_line_for_the_audit() {
    let mut node = Node::start();
    let mut tenant = node.wire(Tenant);
    for _ in 0..3 {
        assert_eq!(fetch(&mut tenant, TOPIC), 29);
    }
    let log = node.process.until_logged("Fetch");
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("audit") && line.contains("Fetch") && line.contains("tenant"))
        .collect();
    assert_eq!(lines.len(), 1, "{log}");
    assert!(lines[0].contains(TOPIC), "{}", lines[0]);
}
