//! The permissions that a connector needs, and the commands that grant them.

use crate::config::{ConnectorConfig, KafkaProperties};
use crate::inspector::{ClusterInspector, Operation, ReportedAccess};
use rdkafka::error::RDKafkaErrorCode;
use std::collections::BTreeMap;
use terminal::{Quoted, shell_word};

/// The topics and groups that a connector must be allowed to use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Needs {
    /// The operations needed on each topic.
    pub(super) topics: BTreeMap<String, Vec<Operation>>,
    /// The consumer groups that the connector joins.
    pub(super) groups: Vec<String>,
    /// The topic that gets dead letters.
    pub(super) dead_letter: Option<String>,
}

impl Needs {
    /// What `connect run` needs.
    pub fn of_run(config: &ConnectorConfig) -> Self {
        let mut needs = Self::default();
        if let Some(source) = &config.source {
            source.topics.iter().for_each(|t| needs.reads(t));
            needs.groups.push(config.group().to_owned());
        }
        if let Some(topic) = config.dead_letter() {
            needs.writes(topic);
            needs.dead_letter = Some(topic.to_owned());
        }
        if let Some(produce) = &config.produce {
            produce.topics.iter().for_each(|t| needs.writes(t));
        }
        needs
    }

    /// Adds the permission to read `topic`.
    pub fn reads(&mut self, topic: &str) {
        self.add(topic, Operation::Read);
    }

    /// Records that the connector needs the permission to write to `topic`.
    pub fn writes(&mut self, topic: &str) {
        self.add(topic, Operation::Write);
    }

    /// Notes that the connector needs the permission to join `group`.
    pub fn joins(&mut self, group: String) {
        self.groups.push(group);
    }

    fn add(&mut self, topic: &str, operation: Operation) {
        let operations = self.topics.entry(topic.to_owned()).or_default();
        if !operations.contains(&operation) {
            operations.push(operation);
        }
    }
}

/// The commands that grant the missing permissions: TessariQL for a tessaridb store, and otherwise `kafka-acls`.
pub(super) fn commands(
    kafka: &KafkaProperties,
    cluster: &ClusterInspector,
    needs: &Needs,
    missing: &Needs,
) -> Vec<String> {
    let user = kafka.get("sasl.username");
    // Detect whether the cluster is a tessaridb store: its cluster id is then a UUID in 32 hexadecimal digits.
    let id = cluster.cluster_id();
    if id.len() == 32 && id.bytes().all(|b| b.is_ascii_hexdigit()) {
        return tessaridb(user.unwrap_or("USER"), needs, |name| is_full_name(cluster, name));
    }
    // Without SASL, the user is the subject of the client's certificate, or ANONYMOUS.
    let encrypted = kafka
        .get("security.protocol")
        .is_some_and(|p| p.eq_ignore_ascii_case("ssl"));
    let user = user.unwrap_or(if encrypted {
        "SUBJECT OF THE CERTIFICATE"
    } else {
        "ANONYMOUS"
    });
    apache(kafka.get("bootstrap.servers").unwrap_or_default(), user, missing)
}

/// Whether the node interprets `name` as `namespace.database.topic`. A node with `--kafka-plain-names` does not: there,
/// dots are ordinary characters of a topic's name.
///
/// To detect that mode, this function asks the node to describe a topic whose name has one dot. Only a node with plain
/// names accepts such a name as valid. The request needs no permission.
fn is_full_name(cluster: &ClusterInspector, name: &str) -> bool {
    const ONE_DOT: &str = "connect.check";
    let invalid = ReportedAccess::Refused(RDKafkaErrorCode::InvalidTopic);
    let is_plain = || {
        cluster
            .topics(&[ONE_DOT])
            .is_ok_and(|found| found.values().all(|topic| topic.access != invalid))
    };
    name.matches('.').count() == 2 && !is_plain()
}

fn apache(servers: &str, user: &str, missing: &Needs) -> Vec<String> {
    let command = |operations: &str, resource: String| {
        format!(
            "kafka-acls --bootstrap-server {} --command-config admin.properties --add --allow-principal {} \
             {operations} {resource}",
            shell_word(servers),
            shell_word(&format!("User:{user}"))
        )
    };
    let topics = missing.topics.iter().map(|(topic, operations)| {
        let operations: String = operations.iter().map(|o| format!("--operation {o} ")).collect();
        command(
            &format!("{operations}--operation Describe"),
            format!("--topic {}", shell_word(topic)),
        )
    });
    let groups = missing.groups.iter();
    topics
        .chain(groups.map(|group| command("--operation Read", format!("--group {}", shell_word(group)))))
        .collect()
}

/// `GRANT` statements for everything that the connector needs, so that its user can have the role `none`. Topic names
/// without a database are left as they are: the store resolves them as for the user's own clients.
fn tessaridb(user: &str, needs: &Needs, is_full_name: impl Fn(&str) -> bool) -> Vec<String> {
    let grants = needs.topics.iter().map(|(name, operations)| {
        let names: Vec<String> = operations.iter().map(|o| o.to_string().to_lowercase()).collect();
        let topic = if is_full_name(name) {
            name.replace('.', "`.`")
        } else {
            name.clone()
        };
        format!("GRANT {} ON `{topic}` TO `{user}`;", names.join(", "))
    });
    let groups = needs.groups.iter();
    let groups = groups.map(|group| format!("GRANT read ON GROUP {} TO `{user}`;", Quoted(group)));
    grants.chain(groups).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs() -> Needs {
        let mut needs = Needs::default();
        needs.reads("shop.orders.payments");
        needs.writes("shop.orders.dead");
        needs.joins("tessel orders".into());
        needs
    }

    #[test]
    fn apache_kafka_gets_a_rule_for_each_missing_permission() {
        let begin = "kafka-acls --bootstrap-server b:9093 --command-config admin.properties --add --allow-principal \
                     User:tessel";
        assert_eq!(
            apache("b:9093", "tessel", &needs()),
            [
                format!("{begin} --operation Write --operation Describe --topic shop.orders.dead"),
                format!("{begin} --operation Read --operation Describe --topic shop.orders.payments"),
                format!("{begin} --operation Read --group 'tessel orders'"),
            ]
        );
    }

    #[test]
    fn a_plain_name_keeps_its_dot() {
        let mut needs = Needs::default();
        needs.reads("orders.v1");
        assert_eq!(
            tessaridb("tessel", &needs, |_| false),
            ["GRANT read ON `orders.v1` TO `tessel`;"]
        );
    }

    #[test]
    fn tessaridb_gets_all_grants_so_that_the_user_needs_no_role() {
        assert_eq!(
            tessaridb("tessel", &needs(), |_| true),
            [
                "GRANT write ON `shop`.`orders`.`dead` TO `tessel`;",
                "GRANT read ON `shop`.`orders`.`payments` TO `tessel`;",
                "GRANT read ON GROUP 'tessel orders' TO `tessel`;",
            ]
        );
    }
}
