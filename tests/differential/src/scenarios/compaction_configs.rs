//! The settings of compaction: their bounds, and how they are changed and described.

use super::configs::{TOPIC, wait_for, wanted};
use super::requests::text;
use super::{Scenario, scenario};
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest, TopicName};

pub const SCENARIOS: &[Scenario] = &[
    scenario("compaction_bounds", bounds),
    scenario("compaction_changes", changes),
];

pub const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

const POLICY: &str = "cleanup.policy";
const MIN_LAG: &str = "min.compaction.lag.ms";
const MAX_LAG: &str = "max.compaction.lag.ms";

/// One operation on one key of a topic.
pub fn change(topic: &TopicName, key: &str, operation: i8, value: &str) -> IncrementalAlterConfigsRequest {
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_config_operation(operation)
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic))
        .with_configs(vec![config]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

fn bounds(s: &mut Session) -> Result<()> {
    let topic = s.topic("t", 1)?;
    let times = &["-1", "0", "1", "1.5", "9223372036854775807", "9223372036854775808"][..];
    let policies = [" compact , delete ", "compact,compact", "Compact", "compact,", ""];
    for (key, values) in [
        (POLICY, &policies[..]),
        ("min.cleanable.dirty.ratio", &["-0.1", "0", "1e-2", "1", "1.1", "half"]),
        ("segment.bytes", &["1048575", "1048576", "2147483647", "2147483648"]),
        ("segment.ms", times),
        ("delete.retention.ms", times),
        (MIN_LAG, times),
        (MAX_LAG, times),
    ] {
        for value in values {
            s.call(
                format!("{key} '{value}'"),
                1,
                &change(&topic, key, SET, value).with_validate_only(true),
            )?;
        }
    }
    s.topic_or_refusal("equal_lags", 1, &[(MIN_LAG, "5"), (MAX_LAG, "5")])?;
    s.topic_or_refusal("crossed_lags", 1, &[(MIN_LAG, "6"), (MAX_LAG, "5")])?;
    Ok(())
}

fn changes(s: &mut Session) -> Result<()> {
    let configs = [
        (POLICY, "compact"),
        ("min.cleanable.dirty.ratio", "1"),
        ("segment.bytes", "2000000"),
        ("segment.ms", "1000"),
        ("delete.retention.ms", "2000"),
        (MIN_LAG, "3000"),
        (MAX_LAG, "4000"),
    ];
    let topic = s.topic_with("t", 1, &configs)?;
    let keys = wanted(TOPIC, &topic, Some(&configs.map(|(key, _)| key)));
    let describe = DescribeConfigsRequest::default().with_resources(vec![keys]);
    let steps = [
        ("cross the lags", MIN_LAG, SET, "4001"),
        ("append delete", POLICY, APPEND, "delete"),
        ("subtract delete", POLICY, SUBTRACT, "delete"),
        ("reset the lag", MAX_LAG, DELETE, ""),
        ("reset the policy", POLICY, DELETE, ""),
        ("append compact", POLICY, APPEND, "compact"),
    ];
    for (number, (step, key, operation, value)) in steps.into_iter().enumerate() {
        s.call(step, 1, &change(&topic, key, operation, value))?;
        // Changes apply in order, so this one shows when the step has taken effect.
        let marker = number.to_string();
        s.quiet(1, &change(&topic, "max.message.bytes", SET, &marker))?;
        wait_for(s, &topic, "max.message.bytes", Some(&marker))?;
        s.call(format!("after {step}"), 4, &describe)?;
    }
    Ok(())
}
