//! `connect check`: tests whether a connector could run, without delivering or publishing any record.

mod grants;
mod reach;
mod schemas;

pub use grants::Needs;

use crate::config::{ConnectorConfig, KafkaProperties};
use crate::dead_letter;
use crate::engine::{EngineError, Work};
use crate::exit::{ConnectError, outln};
use crate::inspector::{ClusterInspector, Operation, ReportedAccess};
use crate::observe::Trace;
use crate::produce::PublishEndpoint;
use librdkafka::error_message;
use rdkafka::error::RDKafkaErrorCode;
use std::fmt;
use std::sync::Arc;
use tessaridb_registry::http_client;

/// The check of one requirement of the connector, with its result.
struct Probe {
    subject: String,
    finding: Finding,
}

/// The result of checking one requirement of the connector.
enum Finding {
    /// The requirement is met. The string describes what was found.
    Fine(String),
    /// The cluster refuses the user's credentials, or a permission is missing.
    Denied(String),
    /// The probe failed for a reason other than permissions.
    Failed(String),
}

impl Probe {
    fn new(subject: impl Into<String>, finding: Finding) -> Self {
        Self {
            subject: subject.into(),
            finding,
        }
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (word, text) = match &self.finding {
            Finding::Fine(text) => ("ok", text),
            Finding::Denied(text) => ("denied", text),
            Finding::Failed(text) => ("failed", text),
        };
        write!(f, "{word:<8}{}: {text}", self.subject)
    }
}

impl From<Result<String, String>> for Finding {
    fn from(result: Result<String, String>) -> Self {
        result.map_or_else(Self::Failed, Self::Fine)
    }
}

/// The results of checking whether the cluster grants the permissions that the connector needs.
#[derive(Default)]
struct Permissions {
    probes: Vec<Probe>,
    /// Commands that grant the missing permissions.
    commands: Vec<String>,
}

/// Checks everything that `connect run` needs. Prints the result of each check when it ends, and finally the commands
/// that grant missing permissions.
pub async fn run(config: &ConnectorConfig) -> Result<(), ConnectError> {
    for warning in &config.warnings {
        outln!("warning {warning}");
    }
    // Build what `run` builds, so that a wrong file fails here as it would there.
    Trace::check(&config.observe)?;
    if let (Some(source), Some(deliver)) = (&config.source, &config.deliver) {
        Work::new(config, source, deliver, None)?;
    }
    if let Some(produce) = &config.produce {
        PublishEndpoint::new(config, produce, Arc::default()).await?;
    }
    let registry = config.registry.as_ref().map(schemas::client).transpose()?;
    let mut denied = 0;
    let mut failed = 0;
    let mut show = |probe: Probe| {
        outln!("{probe}");
        match probe.finding {
            Finding::Fine(_) => {}
            Finding::Denied(_) => denied += 1,
            Finding::Failed(_) => failed += 1,
        }
    };
    let Permissions { probes, commands } = permissions(&config.kafka, Needs::of_run(config)).await;
    let may_read = probes.iter().all(|probe| matches!(probe.finding, Finding::Fine(_)));
    probes.into_iter().for_each(&mut show);
    if let (Some(registry), Some(settings)) = (&registry, &config.registry) {
        let servers = Vec::from_iter(settings.url.split(',').map(http_client::origin));
        let responds = registry.check().await;
        let finding = schemas::finding(responds.clone(), "responds");
        show(Probe::new(format!("registry {}", servers.join(", ")), finding));
        if responds.is_ok() {
            let kafka = may_read.then_some(&config.kafka);
            (schemas::probes(config, registry, kafka).await.into_iter()).for_each(&mut show);
        }
    }
    if let Some(deliver) = &config.deliver {
        let subject = format!("run {}", deliver.name());
        show(Probe::new(subject, reach::run(deliver).await.into()));
    }
    if !commands.is_empty() {
        advice(&commands).lines().for_each(|line| outln!("{line}"));
    }
    match (denied, failed) {
        (0, 0) => Ok(()),
        (0, _) => Err(ConnectError::Incomplete(
            "see the lines that begin with `failed`".into(),
        )),
        _ => Err(EngineError::Denied("see the lines that begin with `denied`".into()).into()),
    }
}

/// Turns `error` into a permission error if the user lacks any of the permissions in `needs`. Its message then lists
/// the commands that grant the missing permissions. This is done for every kind of `error`, because some refusals reach
/// the Kafka client only as a timeout.
pub async fn explain(kafka: &KafkaProperties, needs: Needs, error: EngineError) -> ConnectError {
    let commands = permissions(kafka, needs).await.commands;
    match error {
        error if commands.is_empty() => error.into(),
        EngineError::Denied(reason) | EngineError::Client(reason) | EngineError::Uncommitted(reason) => {
            EngineError::Denied(format!("{reason}\n{}", advice(&commands))).into()
        }
    }
}

/// Formats the grant commands below a heading for the operator.
fn advice(commands: &[String]) -> String {
    format!(
        "grant what is missing, as an administrator:\n  {}",
        commands.join("\n  ")
    )
}

async fn permissions(kafka: &KafkaProperties, needs: Needs) -> Permissions {
    // The permission checks use a blocking Kafka client, so they run on a blocking thread.
    let kafka = kafka.clone();
    let probing = tokio::task::spawn_blocking(move || probe(&kafka, &needs));
    probing.await.unwrap_or_default()
}

fn probe(kafka: &KafkaProperties, needs: &Needs) -> Permissions {
    let servers = kafka.get("bootstrap.servers").unwrap_or_default();
    let subject = format!("cluster {servers}");
    let cluster = match ClusterInspector::connect(kafka) {
        Ok(cluster) => cluster,
        Err(e) => {
            return Permissions {
                probes: vec![Probe::new(subject, failure(e))],
                commands: Vec::new(),
            };
        }
    };
    let id = cluster.cluster_id();
    let mut probes = vec![Probe::new(subject, Finding::Fine(format!("responds as {id}")))];
    let mut missing = Needs::default();
    let names: Vec<&str> = needs.topics.keys().map(String::as_str).collect();
    let found = match cluster.topics(&names) {
        Ok(found) => found,
        Err(_) if names.is_empty() => Default::default(),
        Err(e) => {
            probes.push(Probe::new("topics", failure(e)));
            Default::default()
        }
    };
    for (topic, operations) in &needs.topics {
        let Some(access) = found.get(topic).map(|topic| &topic.access) else {
            continue;
        };
        let mut finding = judge(access, operations);
        if matches!(finding, Finding::Fine(_))
            && needs.dead_letter.as_ref() == Some(topic)
            && let Err(e) = dead_letter::check_topic(&cluster, topic)
        {
            finding = Finding::Failed(e.to_string());
        }
        if matches!(finding, Finding::Denied(_)) {
            missing.topics.insert(topic.clone(), access.lacking(operations));
        }
        probes.push(Probe::new(format!("topic {topic}"), finding));
    }
    for group in &needs.groups {
        let finding = match cluster.group(group) {
            Ok(group) => judge(&group.access, &[Operation::Read]),
            Err(e) => failure(e),
        };
        if matches!(finding, Finding::Denied(_)) {
            missing.groups.push(group.clone());
        }
        probes.push(Probe::new(format!("group {group}"), finding));
    }
    let commands = if missing == Needs::default() {
        Vec::new()
    } else {
        grants::commands(kafka, &cluster, needs, &missing)
    };
    Permissions { probes, commands }
}

fn judge(access: &ReportedAccess, operations: &[Operation]) -> Finding {
    let names = |operations: &[Operation]| {
        let names: Vec<String> = operations.iter().map(|o| o.to_string().to_uppercase()).collect();
        names.join(" and ")
    };
    let lacking = access.lacking(operations);
    match access {
        ReportedAccess::Refused(
            RDKafkaErrorCode::TopicAuthorizationFailed
            | RDKafkaErrorCode::GroupAuthorizationFailed
            | RDKafkaErrorCode::ClusterAuthorizationFailed,
        ) => Finding::Denied(format!("DESCRIBE and {} are missing", names(&lacking))),
        ReportedAccess::Refused(RDKafkaErrorCode::UnknownTopicOrPartition | RDKafkaErrorCode::UnknownTopic) => {
            Finding::Failed("the cluster has no such topic: create it first".into())
        }
        ReportedAccess::Refused(code) => Finding::Failed(error_message(*code)),
        ReportedAccess::Unknown => Finding::Fine("it exists; the cluster does not report permissions".into()),
        ReportedAccess::Allowed(_) if lacking.is_empty() => Finding::Fine(format!("{} allowed", names(operations))),
        ReportedAccess::Allowed(_) => Finding::Denied(format!("{} missing", names(&lacking))),
    }
}

fn failure(e: EngineError) -> Finding {
    match e {
        EngineError::Denied(reason) => Finding::Denied(reason),
        EngineError::Client(reason) | EngineError::Uncommitted(reason) => Finding::Failed(reason),
    }
}
