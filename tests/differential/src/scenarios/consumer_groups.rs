//! Consumer groups with the protocol of KIP-848: ConsumerGroupHeartbeat, ConsumerGroupDescribe, and group settings.

use super::requests::*;
use super::{Scenario, scenario};
use crate::normal::Projection;
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

pub const SCENARIOS: &[Scenario] = &[
    scenario("consumers_life", life),
    scenario("consumers_invalid", invalid),
    scenario("consumers_two", two),
    scenario("consumers_static", statics),
    scenario("consumers_pattern", pattern),
    scenario("consumers_migration", migration),
    scenario("consumers_settings", settings),
];

type Heartbeat = ConsumerGroupHeartbeatRequest;

/// The interval depends on the time since the group's last change.
fn begin(s: &mut Session, partitions: i32) -> Result<(StrBytes, TopicName)> {
    s.look(Projection::hide(&["heartbeat_interval_ms"]));
    Ok((s.group("g"), s.topic("t", partitions)?))
}

/// A join. The range assignor gives the same partitions on both servers.
fn joining(group: &StrBytes, member: &str, topic: &TopicName) -> Heartbeat {
    plain(group, member, 0)
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic.clone()]))
        .with_server_assignor(Some(text("range")))
        .with_topic_partitions(Some(Vec::new()))
}

fn plain(group: &StrBytes, member: &str, epoch: i32) -> Heartbeat {
    let request = Heartbeat::default().with_group_id(group.clone().into());
    request.with_member_id(text(member)).with_member_epoch(epoch)
}

/// The heartbeat that acknowledges a response.
fn acknowledge(group: &StrBytes, response: &ConsumerGroupHeartbeatResponse) -> Heartbeat {
    let topics = response.assignment.iter().flat_map(|all| &all.topic_partitions);
    let owned = topics.map(|t| {
        TopicPartitions::default()
            .with_topic_id(t.topic_id)
            .with_partitions(t.partitions.clone())
    });
    plain(
        group,
        response.member_id.as_deref().unwrap_or_default(),
        response.member_epoch,
    )
    .with_topic_partitions(Some(owned.collect()))
}

fn describe(group: &StrBytes) -> ConsumerGroupDescribeRequest {
    ConsumerGroupDescribeRequest::default().with_group_ids(vec![group.clone().into()])
}

fn commit_as(group: &StrBytes, topic: &TopicName, member: &str, epoch: i32, partition: i32) -> OffsetCommitRequest {
    let request = commit(group, topic, &[(partition, 0)]).with_member_id(text(member));
    request.with_generation_id_or_member_epoch(epoch)
}

/// The life of a single member, in both versions.
fn life(s: &mut Session) -> Result<()> {
    let (_, topic) = begin(s, 2)?;
    for (v, member) in [(0, ""), (1, "a")] {
        let group = s.group(&format!("v{v}"));
        let delete = DeleteGroupsRequest::default().with_groups_names(vec![group.clone().into()]);
        s.call(format!("v{v} described before it exists"), v, &describe(&group))?;
        let joined = s.call(format!("v{v} join"), v, &joining(&group, member, &topic))?;
        let id = joined.member_id.clone().unwrap_or_default();
        let epoch = joined.member_epoch;
        s.call(format!("v{v} acknowledge"), v, &acknowledge(&group, &joined))?;
        s.call(format!("v{v} heartbeat"), v, &plain(&group, &id, epoch))?;
        let full = joining(&group, &id, &topic)
            .with_member_epoch(epoch)
            .with_rack_id(Some(text("r")));
        let owned = acknowledge(&group, &joined).topic_partitions;
        s.call(format!("v{v} full heartbeat"), v, &full.with_topic_partitions(owned))?;
        s.call(format!("v{v} described"), v, &describe(&group))?;
        for classic in [5, 6] {
            let request = DescribeGroupsRequest::default().with_groups(vec![group.clone().into()]);
            s.call(format!("v{v} described as classic v{classic}"), classic, &request)?;
        }
        s.look(Projection::own());
        for filter in ["consumer", "Classic"] {
            let request = ListGroupsRequest::default().with_types_filter(vec![text(filter)]);
            s.call(format!("v{v} listed as {filter}"), 5, &request)?;
        }
        s.look(Projection::hide(&["heartbeat_interval_ms"]));
        s.call(format!("v{v} a newer epoch"), v, &plain(&group, &id, epoch + 1))?;
        s.call(format!("v{v} a stranger"), v, &plain(&group, "stranger", epoch))?;
        s.call(format!("v{v} a stranger leaves"), v, &plain(&group, "stranger", -1))?;
        s.call(format!("v{v} classic heartbeat"), 4, &heartbeat(&group, &id, epoch))?;
        s.call(format!("v{v} commit"), 9, &commit_as(&group, &topic, &id, epoch, 0))?;
        s.call(format!("v{v} commit of a tool"), 9, &commit(&group, &topic, &[(0, 0)]))?;
        s.call(format!("v{v} deleted with a member"), 2, &delete)?;
        s.call(format!("v{v} join again"), v, &joining(&group, &id, &topic))?;
        s.call(format!("v{v} leave"), v, &plain(&group, &id, -1))?;
        s.call(format!("v{v} after leaving"), v, &plain(&group, &id, epoch))?;
        s.call(format!("v{v} described when empty"), v, &describe(&group))?;
        s.call(
            format!("v{v} commit of a tool when empty"),
            9,
            &commit(&group, &topic, &[(0, 0)]),
        )?;
        s.call(format!("v{v} deleted"), 2, &delete)?;
        s.call(
            format!("v{v} in a group that does not exist"),
            v,
            &plain(&group, &id, epoch),
        )?;
    }
    Ok(())
}

fn invalid(s: &mut Session) -> Result<()> {
    let (group, topic) = begin(s, 1)?;
    let join = || joining(&group, "a", &topic);
    let requests = [
        ("no member id", join().with_member_id(text(""))),
        ("no group id", join().with_group_id(text("").into())),
        ("an empty instance id", join().with_instance_id(Some(text("")))),
        ("an empty rack", join().with_rack_id(Some(text("")))),
        ("no rebalance timeout", join().with_rebalance_timeout_ms(-1)),
        ("no list of partitions", join().with_topic_partitions(None)),
        (
            "partitions in a join",
            join().with_topic_partitions(Some(vec![TopicPartitions::default()])),
        ),
        ("no subscription", join().with_subscribed_topic_names(None)),
        ("an unknown assignor", join().with_server_assignor(Some(text("sticky")))),
        (
            "an invalid pattern",
            join().with_subscribed_topic_regex(Some(text("["))),
        ),
        ("a static leave without an instance", plain(&group, "a", -2)),
        ("epoch -3", plain(&group, "a", -3)),
        ("a topic that does not exist", joining(&group, "a", &s.name("missing"))),
        (
            "no topics",
            join()
                .with_member_id(text("b"))
                .with_subscribed_topic_names(Some(Vec::new())),
        ),
    ];
    for (step, request) in requests {
        s.call(step, 1, &request)?;
    }
    s.call("an empty id described", 1, &describe(&text("")))?;
    Ok(())
}

/// A partition moves from one member to another.
fn two(s: &mut Session) -> Result<()> {
    let (group, topic) = begin(s, 2)?;
    let first = s.call("a joins", 1, &joining(&group, "a", &topic))?;
    let old = first.member_epoch;
    let new = s.call("b joins", 1, &joining(&group, "b", &topic))?.member_epoch;
    s.call("described before the revocation", 1, &describe(&group))?;
    let revoked = s.call("a must revoke", 1, &acknowledge(&group, &first))?;
    s.call("b waits", 1, &plain(&group, "b", new))?;
    s.call("a commits what it revokes", 9, &commit_as(&group, &topic, "a", old, 1))?;
    s.call("a has revoked", 1, &acknowledge(&group, &revoked))?;
    s.call("a has lost the answer", 1, &acknowledge(&group, &revoked))?;
    s.call("b gets its partition", 1, &plain(&group, "b", new))?;
    s.call("described when stable", 1, &describe(&group))?;
    for (member, epoch, partition) in [
        ("a", old, 0),
        ("a", old, 1),
        ("a", new + 1, 0),
        ("b", old, 1),
        ("c", new, 0),
    ] {
        let step = format!("{member} commits partition {partition} in epoch {:+}", epoch - new);
        s.call(step, 9, &commit_as(&group, &topic, member, epoch, partition))?;
    }
    for (member, epoch) in [("a", new), ("a", old), ("c", new)] {
        let mut request = offsets(&group, None, 9);
        request.groups[0].member_id = Some(text(member));
        request.groups[0].member_epoch = epoch;
        s.call(
            format!("{member} fetches offsets in epoch {:+}", epoch - new),
            9,
            &request,
        )?;
    }
    s.call("a claims what it has released", 1, &acknowledge(&group, &first))?;
    Ok(())
}

fn statics(s: &mut Session) -> Result<()> {
    let (group, topic) = begin(s, 2)?;
    let as_one = |request: Heartbeat| request.with_instance_id(Some(text("one")));
    let epoch = s
        .call("a joins", 1, &as_one(joining(&group, "a", &topic)))?
        .member_epoch;
    s.call("b joins too early", 1, &as_one(joining(&group, "b", &topic)))?;
    s.call("b uses the instance id", 1, &as_one(plain(&group, "b", epoch)))?;
    s.call(
        "an unknown instance",
        1,
        &plain(&group, "a", epoch).with_instance_id(Some(text("two"))),
    )?;
    s.call("a leaves for a while", 1, &as_one(plain(&group, "a", -2)))?;
    s.call("described meanwhile", 1, &describe(&group))?;
    s.call("b takes over", 1, &as_one(joining(&group, "b", &topic)))?;
    s.call("a is fenced", 1, &as_one(plain(&group, "a", epoch)))?;
    s.call("b repeats its join", 1, &as_one(joining(&group, "b", &topic)))?;
    s.call("b leaves for good", 1, &as_one(plain(&group, "b", -1)))?;
    s.call("described when empty", 1, &describe(&group))?;
    Ok(())
}

/// Both servers match patterns in the background, and count epochs differently meanwhile.
fn pattern(s: &mut Session) -> Result<()> {
    let (group, topic) = begin(s, 2)?;
    s.topic("t2", 1)?;
    let join = joining(&group, "a", &topic).with_subscribed_topic_names(None);
    let join = join.with_subscribed_topic_regex(Some(text(".*consumers_pattern.t")));
    s.until("the pattern is matched", |s| {
        Ok(s.quiet(1, &join)?
            .assignment
            .is_some_and(|all| !all.topic_partitions.is_empty()))
    })?;
    s.look(Projection::hide(&[
        "member_epoch",
        "group_epoch",
        "assignment_epoch",
        "client_id",
    ]));
    s.call("described", 1, &describe(&group))?;
    Ok(())
}

/// A classic group gets a member of KIP-848, and loses it again.
fn migration(s: &mut Session) -> Result<()> {
    let (group, topic) = begin(s, 2)?;
    let metadata = subscription(&[&topic], b"");
    let classic = |member: &StrBytes| join_with(&group, member, &[("range", &metadata)]);
    let joined = s.call("old joins", 3, &classic(&text("")))?;
    let old = joined.member_id;
    // The topics as in a subscription, then both partitions, and no user data.
    let assignment = [
        &metadata[..metadata.len() - 4],
        &[0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1],
        &[255; 4],
    ]
    .concat();
    s.call(
        "old syncs",
        5,
        &sync(&group, &old, joined.generation_id, &[(&old, &assignment)]),
    )?;
    s.call("described as a consumer group too early", 1, &describe(&group))?;
    let epoch = s.call("new joins", 1, &joining(&group, "~new", &topic))?.member_epoch;
    s.call("described", 1, &describe(&group))?;
    s.call("old is called", 4, &heartbeat(&group, &old, joined.generation_id))?;
    s.call(
        "old commits",
        8,
        &commit_as(&group, &topic, &old, joined.generation_id, 1),
    )?;
    let other = classic(&text("")).with_protocol_type(text("connect"));
    s.call("another protocol type joins", 3, &other)?;
    let generation = s.call("old rejoins", 3, &classic(&old))?.generation_id;
    s.call("old syncs again", 5, &sync(&group, &old, generation, &[]))?;
    s.call(
        "old in its earlier generation",
        4,
        &heartbeat(&group, &old, joined.generation_id),
    )?;
    s.call("old is left alone", 4, &heartbeat(&group, &old, generation))?;
    s.call("new gets its partition", 1, &plain(&group, "~new", epoch))?;
    s.call("new leaves", 1, &plain(&group, "~new", -1))?;
    s.call("described as a consumer group too late", 1, &describe(&group))?;
    s.call("old is called again", 4, &heartbeat(&group, &old, generation))?;

    let workers = s.group("workers");
    s.call("a worker joins", 3, &other.with_group_id(workers.clone().into()))?;
    s.call("new joins the workers", 1, &joining(&workers, "new", &topic))?;
    Ok(())
}

fn settings(s: &mut Session) -> Result<()> {
    const SESSION: &str = "consumer.session.timeout.ms";
    let group = s.group("g");
    let resource = DescribeConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(group.clone());
    let resource = resource.with_configuration_keys(Some(vec![text(SESSION)]));
    let described = DescribeConfigsRequest::default().with_resources(vec![resource]);
    s.call("the default", 4, &described)?;
    let changes = [
        ("an unknown key", "consumer.colour", 0, "red"),
        ("no number", SESSION, 0, "long"),
        ("too short", SESSION, 0, "1"),
        ("appended", SESSION, 2, "50000"),
        ("set", SESSION, 0, "50000"),
    ];
    for (step, name, operation, value) in changes {
        let config = AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(operation);
        let resource = AlterConfigsResource::default()
            .with_resource_type(32)
            .with_resource_name(group.clone());
        let resource = resource.with_configs(vec![config.with_value(Some(text(value)))]);
        s.call(
            step,
            1,
            &IncrementalAlterConfigsRequest::default().with_resources(vec![resource]),
        )?;
    }
    s.until("the value is known", |s| {
        Ok(s.quiet(4, &described)?.results[0].configs[0].value.as_deref() == Some("50000"))
    })?;
    s.call("its own", 4, &described)?;
    Ok(())
}
