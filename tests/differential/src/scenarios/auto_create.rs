//! Topics that are created by their first use.

use super::configs::{TOPIC, wanted};
use super::requests::*;
use super::{Scenario, scenario};
use crate::normal::Projection;
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::{DescribeConfigsRequest, MetadataRequest, TopicName};

pub const SCENARIOS: &[Scenario] = &[scenario("auto_create", first_use)];

fn creating(names: &[TopicName]) -> MetadataRequest {
    metadata(names).with_allow_auto_topic_creation(true)
}

fn first_use(s: &mut Session) -> Result<()> {
    for version in 0..=13 {
        let names = [
            format!("auto_create.v{version}"),
            format!("auto_create-{version}.a.b.c"),
        ]
        .map(|name| topic_name(&name));
        if version >= 4 {
            s.call(format!("v{version} not allowed"), version, &metadata(&names))?;
        }
        s.call(format!("v{version} offsets"), 5, &list_offsets(&names[0], &[(0, -1)]))?;
        s.call(format!("v{version} still missing"), 12, &metadata(&names))?;
        // Kafka responds to this request before the topics exist.
        s.quiet(version, &creating(&names))?;
        for name in &names {
            s.settle(name, 1)?;
        }
        s.call(format!("v{version} created"), version, &creating(&names))?;
    }
    let long = "x".repeat(250);
    for name in ["", ".", "..", "a b", "a/b", "é", &long] {
        s.call(format!("the name '{name}'"), 12, &creating(&[topic_name(name)]))?;
    }
    let keys = wanted(TOPIC, "auto_create.v0", Some(&["cleanup.policy", "retention.bytes"]));
    s.call(
        "settings",
        4,
        &DescribeConfigsRequest::default().with_resources(vec![keys]),
    )?;

    let group = s.group("g");
    let topic = topic_name("auto_create.v0");
    s.call("commit", 8, &commit(&group, &topic, &[(0, 0)]))?;
    s.call("all offsets", 7, &offsets(&group, None, 7))?;
    s.look(Projection::own());
    s.call("all topics", 12, &creating(&[]).with_topics(None))?;
    Ok(())
}
