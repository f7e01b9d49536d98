//! Share groups (KIP-932): members, sessions, acknowledgements, the requests of tools, settings and dead letters.

pub(super) mod member;

use super::requests::*;
use super::{Scenario, scenario};
use crate::normal::Projection;
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::share_fetch_request::ForgottenTopic;
use kafka_protocol::messages::*;
use member::*;
use uuid::Uuid;

pub const SCENARIOS: &[Scenario] = &[
    scenario("shares_members", members),
    scenario("shares_types", types),
    scenario("shares_delivery", delivery),
    scenario("shares_refusals", refusals),
    scenario("shares_sessions", sessions),
    scenario("shares_locks", locks),
    scenario("shares_tools", tools),
    scenario("shares_settings", settings),
    scenario("shares_letters", dead_letters),
];

fn members(s: &mut Session) -> Result<()> {
    let a = Member::of_new_group(s, &[])?;
    let join = a.heartbeat(0);
    s.call("described", 1, &a.describe())?;
    s.call("heartbeat", 1, &a.heartbeat(a.epoch))?;
    s.call("full heartbeat", 1, &join.clone().with_member_epoch(a.epoch))?;
    for (step, request) in [
        ("a newer epoch", a.heartbeat(a.epoch + 1)),
        ("a stranger", a.named("stranger").heartbeat(a.epoch)),
        ("a stranger leaves", a.named("stranger").heartbeat(-1)),
        (
            "an unknown group",
            a.heartbeat(1).with_group_id(s.group("unknown").into()),
        ),
        ("no member id", a.named("").heartbeat(0)),
        ("no group id", join.clone().with_group_id(text("").into())),
        ("no topics", join.clone().with_subscribed_topic_names(Some(Vec::new()))),
        ("null topics", join.clone().with_subscribed_topic_names(None)),
        ("an empty rack", join.clone().with_rack_id(Some(text("")))),
        ("epoch -2", a.heartbeat(-2)),
        ("a second member", a.named("b").heartbeat(0)),
        ("it leaves", a.named("b").heartbeat(-1)),
        (
            "a missing topic",
            a.named("c")
                .heartbeat(0)
                .with_subscribed_topic_names(Some(vec![s.name("missing")])),
        ),
        ("that leaves", a.named("c").heartbeat(-1)),
        ("the first leaves", a.heartbeat(-1)),
    ] {
        s.call(step, 1, &request)?;
    }
    s.call(
        "described when empty",
        1,
        &a.describe().with_include_authorized_operations(true),
    )?;
    s.call(
        "an unknown group is described",
        1,
        &a.describe().with_group_ids(vec![s.group("unknown").into()]),
    )?;
    s.look(Projection::own());
    for filter in ["share", "consumer"] {
        s.call(
            format!("listed as {filter}"),
            5,
            &ListGroupsRequest::default().with_types_filter(vec![text(filter)]),
        )?;
    }
    Ok(())
}

/// All types of groups share one space of ids.
fn types(s: &mut Session) -> Result<()> {
    let mut a = Member::of_new_group(s, &[])?;
    let group = a.group.0.clone();
    let consumer = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(a.group.clone())
        .with_member_id(text("c"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![a.topic.name.clone()]))
        .with_topic_partitions(Some(Vec::new()));
    for state in ["stable", "empty"] {
        s.call(format!("{state}: a consumer joins"), 1, &consumer)?;
        s.call(
            format!("{state}: a classic member joins"),
            5,
            &join(&group, &text(""), b""),
        )?;
        s.call(
            format!("{state}: a classic heartbeat"),
            4,
            &heartbeat(&group, &text("a"), 1),
        )?;
        s.call(
            format!("{state}: a commit"),
            9,
            &commit(&group, &a.topic.name, &[(0, 1)]),
        )?;
        s.call(
            format!("{state}: as classic"),
            6,
            &DescribeGroupsRequest::default().with_groups(vec![a.group.clone()]),
        )?;
        s.call(
            format!("{state}: as consumer"),
            1,
            &ConsumerGroupDescribeRequest::default().with_group_ids(vec![a.group.clone()]),
        )?;
        s.quiet(1, &a.heartbeat(-1))?;
    }
    a.group = s.group("readers").into();
    s.quiet(9, &commit(&a.group, &a.topic.name, &[(0, 1)]))?;
    s.call("a share member joins a group with offsets", 1, &a.heartbeat(0))?;
    s.call("that is described", 1, &a.describe())?;
    s.call("that is reset", 0, &reset(&a, &a.topic.name, 0, 0))?;
    Ok(())
}

fn delivery(s: &mut Session) -> Result<()> {
    let mut a = Member::of_new_group(s, &[("share.delivery.count.limit", "2")])?;
    let mut b = a.named("b");
    s.call("a batch is completed", 1, &a.fetch(2, &[]))?;
    s.call("an exact limit", 2, &b.fetch(2, &[]).with_share_acquire_mode(1))?;
    s.call(
        "accept, release, reject",
        1,
        &a.acknowledge(&[(0, 2, &[ACCEPT, RELEASE, REJECT])]),
    )?;
    s.call("renew", 2, &b.acknowledge(&[(3, 4, &[RENEW])]).with_is_renew_ack(true))?;
    let renewal = b
        .fetch(0, &[(3, 4, &[RENEW])])
        .with_is_renew_ack(true)
        .with_max_wait_ms(0)
        .with_max_bytes(0)
        .with_min_bytes(0);
    s.call("renew with a fetch", 2, &renewal)?;
    s.call(
        "the released record comes first",
        2,
        &a.fetch(1, &[]).with_share_acquire_mode(1),
    )?;
    s.call("its last delivery ends", 2, &a.acknowledge(&[(1, 1, &[RELEASE])]))?;
    s.call(
        "a fetch acknowledges",
        2,
        &b.fetch(1, &[(3, 4, &[ACCEPT])]).with_share_acquire_mode(1),
    )?;
    s.call("the rest", 2, &a.fetch(100, &[]))?;
    s.call(
        "nothing is left",
        2,
        &a.fetch(100, &[(6, 7, &[ACCEPT]), (8, 8, &[GAP])]).with_max_wait_ms(50),
    )?;
    s.call(
        "nothing has changed",
        2,
        &a.fetch(100, &[]).with_topics(Vec::new()).with_max_wait_ms(50),
    )?;
    s.call("the lag", 1, &a.offsets(None))?;
    Ok(())
}

fn refusals(s: &mut Session) -> Result<()> {
    let mut a = Member::of_new_group(s, &[("share.renew.acknowledge.enable", "false")])?;
    let mut b = a.named("b");
    s.call("a fetches", 2, &a.fetch(3, &[]))?;
    s.call("b fetches", 2, &b.fetch(3, &[]))?;
    let cases: [(&str, &[Acknowledged]); 14] = [
        ("of another member", &[(3, 5, &[ACCEPT])]),
        ("partly of another member", &[(0, 3, &[ACCEPT])]),
        ("never delivered", &[(6, 8, &[ACCEPT])]),
        ("backwards", &[(2, 0, &[ACCEPT])]),
        ("descending", &[(2, 2, &[ACCEPT]), (0, 0, &[ACCEPT])]),
        ("overlapping", &[(0, 2, &[ACCEPT]), (1, 2, &[ACCEPT])]),
        ("no type", &[(0, 2, &[])]),
        ("too few types", &[(0, 2, &[ACCEPT, ACCEPT])]),
        ("an unknown type", &[(0, 2, &[5])]),
        ("an unannounced renewal", &[(0, 2, &[RENEW])]),
        ("all is still held", &[(1, 2, &[ACCEPT])]),
        ("twice", &[(1, 2, &[ACCEPT])]),
        ("the first", &[(0, 0, &[ACCEPT])]),
        ("twice, before the start", &[(0, 0, &[ACCEPT])]),
    ];
    for (step, batches) in cases {
        s.call(step, 2, &a.acknowledge(batches))?;
    }
    s.call(
        "renewal is off",
        2,
        &b.acknowledge(&[(3, 5, &[RENEW])]).with_is_renew_ack(true),
    )?;
    s.call("refused within a fetch", 2, &a.fetch(3, &[(3, 5, &[ACCEPT])]))?;
    let mut unknown = a.acknowledge(&[(0, 0, &[ACCEPT])]);
    unknown.topics[0].topic_id = Uuid::from_u128(7);
    s.call("an unknown topic", 2, &unknown)?;
    let mut unknown = a.acknowledge(&[(0, 0, &[ACCEPT])]);
    unknown.topics[0].partitions[0].partition_index = 9;
    s.call("an unknown partition", 2, &unknown)?;
    s.call(
        "a renewal that wants records",
        2,
        &b.fetch(3, &[(3, 5, &[RENEW])]).with_is_renew_ack(true),
    )?;
    Ok(())
}

fn sessions(s: &mut Session) -> Result<()> {
    let mut a = Member::of_new_group(s, &[])?;
    let opening = a.named("a").fetch(3, &[]);
    s.call("no session", 2, &opening.clone().with_share_session_epoch(1))?;
    s.call("none to close", 2, &opening.clone().with_share_session_epoch(-1))?;
    s.call("no group id", 2, &opening.clone().with_group_id(None))?;
    s.call("no member id", 2, &opening.clone().with_member_id(Some(text(""))))?;
    s.call(
        "opened with acknowledgements",
        2,
        &a.named("a").fetch(3, &[(0, 0, &[ACCEPT])]),
    )?;
    s.call("opened by an acknowledgement", 2, &a.named("a").acknowledge(&[]))?;
    s.call("opened", 2, &a.fetch(3, &[]))?;
    s.call("a wrong epoch", 2, &opening.clone().with_share_session_epoch(7))?;
    s.call(
        "the partition is remembered",
        2,
        &a.fetch(3, &[]).with_topics(Vec::new()),
    )?;
    let forgotten = ForgottenTopic::default()
        .with_topic_id(a.topic.id)
        .with_partitions(vec![0]);
    s.call(
        "it is forgotten",
        2,
        &a.fetch(3, &[])
            .with_topics(Vec::new())
            .with_forgotten_topics_data(vec![forgotten]),
    )?;
    s.call("its records are still held", 2, &a.acknowledge(&[(0, 2, &[ACCEPT])]))?;
    s.call(
        "closed",
        2,
        &a.acknowledge(&[(3, 5, &[ACCEPT])]).with_share_session_epoch(-1),
    )?;
    s.call("it is gone", 2, &a.acknowledge(&[]))?;
    let mut b = a.named("b");
    s.call("b takes the rest", 2, &b.fetch(3, &[]))?;
    s.call(
        "b closes",
        2,
        &b.acknowledge(&[]).with_topics(Vec::new()).with_share_session_epoch(-1),
    )?;
    s.call_on("c", "c gets its records", 2, &a.named("c").fetch(3, &[]))?;
    s.hang_up("c");
    s.call("d gets those of the broken connection", 2, &a.named("d").fetch(3, &[]))?;
    a.topic.id = Uuid::from_u128(7);
    s.call("an unknown topic", 2, &a.named("e").fetch(3, &[]))?;
    Ok(())
}

fn locks(s: &mut Session) -> Result<()> {
    let mut a = Member::of_new_group(s, &[("share.record.lock.duration.ms", "1000")])?;
    s.call("a takes all", 2, &a.fetch(9, &[]))?;
    s.call("b waits for the locks", 2, &a.named("b").fetch(9, &[]))?;
    s.call("a is too late", 2, &a.acknowledge(&[(0, 8, &[ACCEPT])]))?;
    Ok(())
}

fn reset(member: &Member, topic: &TopicName, partition: i32, offset: i64) -> AlterShareGroupOffsetsRequest {
    let partition = AlterShareGroupOffsetsRequestPartition::default()
        .with_partition_index(partition)
        .with_start_offset(offset);
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic.clone())
        .with_partitions(vec![partition]);
    AlterShareGroupOffsetsRequest::default()
        .with_group_id(member.group.clone())
        .with_topics(vec![topic])
}

fn tools(s: &mut Session) -> Result<()> {
    let mut a = Member::of_new_group(s, &[])?;
    let topic = a.topic.name.clone();
    let missing = s.name("missing");
    let forget = |group: &GroupId, topic: &TopicName| {
        let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic.clone());
        DeleteShareGroupOffsetsRequest::default()
            .with_group_id(group.clone())
            .with_topics(vec![topic])
    };
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![a.group.clone()]);
    s.call("fetch", 2, &a.fetch(3, &[]))?;
    s.call(
        "accept",
        2,
        &a.acknowledge(&[(0, 2, &[ACCEPT])]).with_share_session_epoch(-1),
    )?;
    s.call("reset with a member", 0, &reset(&a, &topic, 0, 0))?;
    s.call("offsets deleted with a member", 0, &forget(&a.group, &topic))?;
    s.call("deleted with a member", 2, &delete)?;
    s.quiet(1, &a.heartbeat(-1))?;
    s.call("reset", 0, &reset(&a, &topic, 0, 4))?;
    s.call("reset of a missing topic", 0, &reset(&a, &missing, 0, 4))?;
    s.call("reset of a missing partition", 0, &reset(&a, &topic, 9, 4))?;
    for version in [0, 1] {
        s.call(format!("v{version} all offsets"), version, &a.offsets(None))?;
        s.call(format!("v{version} one topic"), version, &a.offsets(Some(&topic)))?;
        s.call(
            format!("v{version} a missing topic"),
            version,
            &a.offsets(Some(&missing)),
        )?;
    }
    s.call("offsets of a missing topic are deleted", 0, &forget(&a.group, &missing))?;
    s.call("offsets are deleted", 0, &forget(&a.group, &topic))?;
    s.call("twice", 0, &forget(&a.group, &topic))?;
    s.call("none is left", 1, &a.offsets(None))?;
    s.call("deleted", 2, &delete)?;
    s.call("deleted twice", 2, &delete)?;
    s.call("offsets of no group are deleted", 0, &forget(&a.group, &topic))?;
    s.call("offsets of no group", 1, &a.offsets(None))?;
    a.group = s.group("new").into();
    s.call("a reset creates a group", 0, &reset(&a, &topic, 0, 6))?;
    s.call("it is described", 1, &a.describe())?;
    a.join(s)?;
    s.call("it begins there", 2, &a.named("a").fetch(9, &[]))?;
    Ok(())
}

fn settings(s: &mut Session) -> Result<()> {
    let group = s.group("g").into();
    for (name, values) in [
        (
            "share.auto.offset.reset",
            &[
                "none",
                "by_duration:1h",
                "by_duration:-PT1H",
                "by_duration:P1DT2H",
                "earliest",
            ][..],
        ),
        ("share.delivery.count.limit", &["1", "11", "10"]),
        ("share.partition.max.record.locks", &["99", "100"]),
        ("share.record.lock.duration.ms", &["999", "long", "60000"]),
        ("share.renew.acknowledge.enable", &["never", "false"]),
        ("share.isolation.level", &["serializable", "read_committed"]),
        ("share.session.timeout.ms", &["1", "50000"]),
        ("errors.deadletterqueue.topic.name", &["__internal", "d.d.letters"]),
        ("errors.deadletterqueue.copy.record.enable", &["1", "true"]),
    ] {
        s.call(format!("{name} by default"), 4, &describe_setting(&group, name))?;
        for value in values {
            s.call(format!("{name}={value}"), 1, &alter_setting(&group, name, value))?;
        }
        set(s, &group, name, values[values.len() - 1])?;
        s.call(format!("{name} as set"), 4, &describe_setting(&group, name))?;
    }
    Ok(())
}

fn dead_letters(s: &mut Session) -> Result<()> {
    let name = s.topic_with(
        "dead",
        1,
        &[
            ("errors.deadletterqueue.group.enable", "true"),
            ("message.timestamp.type", "LogAppendTime"),
        ],
    )?;
    let dead = Topic {
        id: s.topic_id(&name)?,
        name,
    };
    let settings = [
        ("errors.deadletterqueue.topic.name", dead.name.as_str()),
        ("errors.deadletterqueue.copy.record.enable", "true"),
        ("share.delivery.count.limit", "2"),
    ];
    let mut a = Member::of_new_group(s, &settings)?;
    s.call("fetch", 2, &a.fetch(9, &[]))?;
    s.call("reject", 2, &a.acknowledge(&[(0, 1, &[REJECT, RELEASE])]))?;
    s.until("the first letter", |s| {
        Ok(s.quiet(12, &fetch(&dead, 0, 0))?.responses[0].partitions[0].high_watermark == 1)
    })?;
    s.call("again", 2, &a.fetch(9, &[]))?;
    s.call("exhaust", 2, &a.acknowledge(&[(1, 1, &[RELEASE])]))?;
    s.until("the second letter", |s| {
        Ok(s.quiet(12, &fetch(&dead, 0, 0))?.responses[0].partitions[0].high_watermark == 2)
    })?;
    s.look(Projection {
        decoded: true,
        ..Default::default()
    });
    s.call("the letters", 12, &fetch(&dead, 0, 0))?;
    Ok(())
}
