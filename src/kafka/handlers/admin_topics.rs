//! CreateTopics (19), DeleteTopics (20), CreatePartitions (37).

use super::configs::CONFIG_BYTES;
use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors::{self, AdminError};
use crate::new_topics::{self, IfExists};
use crate::topic_configs::{TOPIC_KEYS, check, check_cleanup, log_ignored, set, topic_value};
use auth::Action;
use auth::topic_names::HidesTopic;
use broker::DeclarationTarget;
use cluster::catalog::identifier::Identifier;
use cluster::catalog::{
    CatalogCommand, CatalogReply, CatalogState, MAX_PARTITIONS, MAX_REPLICAS, Topic, TopicChange, TopicSpec,
};
use connections::NoMemory;
use futures::future::join_all;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    BrokerId, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::hash::Hash;
use std::sync::Arc;

/// Returns each topic of a request once, with an error if the request repeats it.
fn distinct<T, K: Hash + Eq>(topics: Vec<T>, key: impl Fn(&T) -> K) -> Vec<(T, Result<(), AdminError>)> {
    let mut counts = topics.iter().counts_by(&key);
    let repeated = || AdminError::new(ResponseError::InvalidRequest, "the topic is named more than once");
    let once = |topic: T| match counts.remove(&key(&topic))? {
        1 => Some((topic, Ok(()))),
        _ => Some((topic, Err(repeated()))),
    };
    topics.into_iter().filter_map(once).collect()
}

/// Runs catalog changes in batches: the changes of a batch run concurrently, so that they share one disk sync. The
/// batch size limits their memory.
pub(super) async fn in_batches<F: Future>(mut changes: impl Iterator<Item = F>) -> Vec<F::Output> {
    const BATCH_SIZE: usize = 256;
    let mut outcomes = Vec::new();
    loop {
        let batch: Vec<F> = changes.by_ref().take(BATCH_SIZE).collect();
        if batch.is_empty() {
            return outcomes;
        }
        outcomes.extend(join_all(batch).await);
    }
}

pub(crate) async fn create_topics(
    call: &KafkaCall,
    request: CreateTopicsRequest,
) -> Result<CreateTopicsResponse, NoMemory> {
    let state = call.view();
    let access = &Access::new(call, &state);
    let work = distinct(request.topics, |topic| topic.name.clone()).into_iter();
    call.reservation
        .reserve(work.len() * TOPIC_KEYS.len() * CONFIG_BYTES)
        .await?;
    let work = work.map(|(topic, checked)| async move {
        let outcome = match checked {
            Ok(()) => create(call, access, &topic, request.validate_only).await,
            Err(error) => Err(error),
        };
        let (result, declared) = outcome.unwrap_or_else(|error| {
            let (code, message) = AdminError::fields(Err(error));
            let refused = CreatableTopicResult::default().with_error_code(code);
            (refused.with_error_message(message), None)
        });
        (result.with_name(topic.name), declared)
    });
    let (topics, declared): (_, Vec<_>) = in_batches(work).await.into_iter().unzip();
    // Wait until all members know the new topics, so that the client can use them at any member.
    if let Some(declared) = declared.into_iter().flatten().reduce(DeclarationTarget::and) {
        call.broker().declarations.wait_for_members(declared).await;
    }
    Ok(CreateTopicsResponse::default().with_topics(topics))
}

/// Declares a topic, unless `validate_only` is set. Returns the topic's entry in the response, and a handle with which
/// the caller can wait until all members have applied the declaration.
async fn create(
    call: &KafkaCall,
    access: &Access<'_>,
    requested: &CreatableTopic,
    validate_only: bool,
) -> Result<(CreatableTopicResult, Option<DeclarationTarget>), AdminError> {
    let state = access.state();
    let parts = access.parse(&requested.name).map_err(errors::name)?;
    if !access.may_on_name(Action::Create, &requested.name) {
        let error = ResponseError::TopicAuthorizationFailed;
        return Err(access.refused(Action::Create, &requested.name, error).into());
    }
    let namespace = state.namespace(parts.namespace);
    if !new_topics::has_database(call, access, parts) {
        access.invalid(&requested.name);
        let missing = match namespace {
            None => format!("namespace {} is not defined", parts.namespace),
            Some(_) => format!(
                "database {} is not defined in namespace {}",
                parts.database, parts.namespace
            ),
        };
        let why = format!("{missing}; with --kafka-plain-names, the dots would be part of the topic's own name");
        return Err(AdminError::new(ResponseError::InvalidTopicException, why));
    }
    let replication = namespace.and_then(|namespace| namespace.replication);
    if state.topic(parts.namespace, parts.database, parts.topic).is_some() {
        let why = format!("topic {} already exists", *requested.name);
        return Err(AdminError::new(ResponseError::TopicAlreadyExists, why));
    }
    let hides = |why: HidesTopic| AdminError::new(ResponseError::InvalidTopicException, why.to_string());
    access.check_new(parts).map_err(hides)?;
    let replicas = NamespaceReplicas {
        namespace: parts.namespace,
        own: state.replicas(replication),
        most: state.replicas(Some(MAX_REPLICAS)),
    };
    let mut spec = TopicSpec {
        partitions: if requested.assignments.is_empty() {
            counts(requested, call.shared.config.partitions, &replicas)?
        } else {
            assigned(state, requested, &replicas)?
        },
        ..TopicSpec::default()
    };
    for config in &requested.configs {
        let Some(value) = &config.value else {
            let why = format!("{} has no value", &*config.name);
            return Err(AdminError::new(ResponseError::InvalidConfig, why));
        };
        set(&mut spec, &config.name, Some(value))?;
    }
    check_cleanup(&spec)?;
    check(&spec, state, replication)?;
    spec.retain_ms = state.retain_ms_for(parts.namespace, &spec);
    let configs = TOPIC_KEYS.iter().map(|key| {
        let (value, source) = topic_value(&spec, &call.shared.config, key);
        CreatableTopicConfigs::default()
            .with_name(StrBytes::from_static_str(key.name))
            .with_value(Some(StrBytes::from_string(value)))
            .with_config_source(source as i8)
    });
    let result = CreatableTopicResult::default()
        .with_num_partitions(i32::try_from(spec.partitions).unwrap_or(i32::MAX))
        .with_replication_factor(i16::try_from(replicas.own).unwrap_or(i16::MAX))
        .with_error_message(None)
        .with_configs(Some(configs.collect()));
    if validate_only {
        return Ok((result, None));
    }
    let what = format!("{parts} with {} partitions {:?}", spec.partitions, spec.kafka_configs);
    let command = new_topics::define(access, parts, spec, IfExists::Refuse);
    let (reply, declared) = call
        .audited(what, call.broker().declarations.declare_local(command))
        .await?;
    if let CatalogReply::Together(replies) = reply
        && let Some(CatalogReply::Topic(topic)) = replies.last()
    {
        log_ignored(state, topic, |_| true);
        return Ok((result.with_topic_id(topic.uuid), Some(declared)));
    }
    let why = "the catalog returned no topic";
    Err(AdminError::new(ResponseError::RequestTimedOut, why))
}

/// The data for validating the replication factor in a CreateTopics request: the namespace's current factor, and its
/// largest possible one. A new topic always gets its namespace's factor, not the requested one.
struct NamespaceReplicas<'a> {
    namespace: &'a str,
    own: usize,
    /// The largest replication factor that the namespace could have.
    most: usize,
}

impl NamespaceReplicas<'_> {
    /// Checks a requested replication factor. A factor below the namespace's is accepted, because the topic gets more
    /// replicas than requested. A higher factor is refused, because the client would rely on replicas that don't exist.
    fn check(&self, requested: usize) -> Result<(), AdminError> {
        let Self { namespace, own, most } = self;
        if requested <= *own {
            return Ok(());
        }
        let why = if requested <= *most {
            format!(
                "replication factor {requested}: namespace {namespace} has {own}; ALTER NAMESPACE {} REPLICATION \
                 FACTOR {requested} changes it for all topics of the namespace",
                Identifier(namespace)
            )
        } else {
            format!("replication factor {requested}: the members that hold data allow at most {most}")
        };
        Err(AdminError::new(ResponseError::InvalidReplicationFactor, why))
    }
}

fn check_partitions(count: usize) -> Result<u32, AdminError> {
    let fits = u32::try_from(count).ok().filter(|count| *count <= MAX_PARTITIONS);
    fits.ok_or_else(|| {
        let why = format!("a topic has at most {MAX_PARTITIONS} partitions");
        AdminError::new(ResponseError::InvalidPartitions, why)
    })
}

/// Validates the partition count and the replication factor of a request without assignments, and returns the partition
/// count. -1 stands for the defaults (KIP-464).
fn counts(requested: &CreatableTopic, default: u32, replicas: &NamespaceReplicas<'_>) -> Result<u32, AdminError> {
    let partitions = match requested.num_partitions {
        -1 => default,
        n @ 1.. => check_partitions(n as usize)?,
        n => {
            let why = format!("{n} partitions: use at least 1, or -1 for the default");
            return Err(AdminError::new(ResponseError::InvalidPartitions, why));
        }
    };
    match requested.replication_factor {
        -1 => {}
        n @ 1.. => replicas.check(n as usize)?,
        n => {
            let why = format!("replication factor {n}: use at least 1, or -1 for the namespace's default");
            return Err(AdminError::new(ResponseError::InvalidReplicationFactor, why));
        }
    }
    Ok(partitions)
}

/// Returns the partition count of a new topic whose request assigns replicas to brokers. The assignment is validated
/// but not followed, because the store places replicas itself.
fn assigned(
    state: &CatalogState,
    requested: &CreatableTopic,
    replicas: &NamespaceReplicas<'_>,
) -> Result<u32, AdminError> {
    if requested.num_partitions != -1 || requested.replication_factor != -1 {
        let why = "use either assignments or numbers, not both";
        return Err(AdminError::new(ResponseError::InvalidRequest, why));
    }
    let wrong = |why: &str| Err(AdminError::new(ResponseError::InvalidReplicaAssignment, why));
    let count = requested.assignments.len();
    let indexes = requested.assignments.iter().map(|a| a.partition_index);
    if !indexes.sorted().eq(0..count as i32) {
        return wrong("partitions must be numbered from 0 without gaps");
    }
    let each = requested.assignments[0].broker_ids.len();
    for assignment in &requested.assignments {
        check_brokers(state, &assignment.broker_ids)?;
        if assignment.broker_ids.len() != each {
            return wrong("all partitions must have the same number of replicas");
        }
    }
    replicas.check(each)?;
    check_partitions(count)
}

fn check_brokers(state: &CatalogState, brokers: &[BrokerId]) -> Result<(), AdminError> {
    let known = |broker: &BrokerId| state.members().any(|m| m.broker.0 == broker.0);
    let why = if brokers.is_empty() {
        "a partition needs at least one replica"
    } else if !brokers.iter().all(known) {
        "unknown broker in an assignment"
    } else if !brokers.iter().all_unique() {
        "repeated broker in an assignment"
    } else {
        return Ok(());
    };
    Err(AdminError::new(ResponseError::InvalidReplicaAssignment, why))
}

pub(crate) async fn delete_topics(call: &KafkaCall, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let state = call.view();
    let access = &Access::new(call, &state);
    let by_name = |name| DeleteTopicState::default().with_name(Some(name));
    let requested: Vec<DeleteTopicState> = match call.version {
        6.. => request.topics,
        _ => request.topic_names.into_iter().map(by_name).collect(),
    };
    let work = distinct(requested, |topic| (topic.name.clone(), topic.topic_id)).into_iter();
    let work = work.map(|(requested, checked)| async move {
        let found = checked.and_then(|()| to_delete(access, &requested));
        let mut result = DeletableTopicResult::default()
            .with_name(requested.name)
            .with_topic_id(requested.topic_id);
        let outcome = match found {
            Ok(topic) => {
                result.name = result.name.or_else(|| access.name_of(topic));
                result.topic_id = topic.uuid;
                let by = Some(access.requester());
                call.audited(topic.full_name(), call.broker().deleter.drop_topic(topic.clone(), by))
                    .await
            }
            Err(error) => Err(error),
        };
        let (code, message) = AdminError::fields(outcome);
        result.with_error_code(code).with_error_message(message)
    });
    DeleteTopicsResponse::default().with_responses(in_batches(work).await)
}

fn to_delete<'s>(access: &Access<'s>, requested: &DeleteTopicState) -> Result<&'s Arc<Topic>, AdminError> {
    let invalid = |why| Err(AdminError::new(ResponseError::InvalidRequest, why));
    let found = match (&requested.name, requested.topic_id.is_nil()) {
        (Some(_), false) => return invalid("give a topic by name or by id, not both"),
        (None, true) => return invalid("the topic has neither a name nor an id"),
        (Some(name), true) => access.topic(Action::Delete, name),
        (None, false) => access.topic_by_id(Action::Delete, requested.topic_id),
    };
    found.map_err(AdminError::from)
}

pub(crate) async fn create_partitions(call: &KafkaCall, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
    let state = call.view();
    let access = &Access::new(call, &state);
    let work = distinct(request.topics, |topic| topic.name.clone()).into_iter();
    let work = work.map(|(requested, checked)| async move {
        let outcome = match checked {
            Ok(()) => grow(call, access, &requested, request.validate_only).await,
            Err(error) => Err(error),
        };
        let (code, message) = AdminError::fields(outcome);
        CreatePartitionsTopicResult::default()
            .with_name(requested.name)
            .with_error_code(code)
            .with_error_message(message)
    });
    CreatePartitionsResponse::default().with_results(in_batches(work).await)
}

async fn grow(
    call: &KafkaCall,
    access: &Access<'_>,
    requested: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), AdminError> {
    let topic = access.topic(Action::Alter, &requested.name)?;
    let now = topic.partitions.len();
    let wanted = usize::try_from(requested.count).unwrap_or(0);
    if wanted <= now || wanted > MAX_PARTITIONS as usize {
        let why = format!(
            "invalid partition count {}: the topic has {now}, and the count can only grow",
            requested.count
        );
        return Err(AdminError::new(ResponseError::InvalidPartitions, why));
    }
    if let Some(assignments) = &requested.assignments {
        if assignments.len() != wanted - now {
            let why = format!("{} assignments for {} new partitions", assignments.len(), wanted - now);
            return Err(AdminError::new(ResponseError::InvalidReplicaAssignment, why));
        }
        for assignment in assignments {
            check_brokers(access.state(), &assignment.broker_ids)?;
        }
    }
    if !validate_only {
        let command = CatalogCommand::AlterTopic {
            topic: topic.id,
            changes: vec![TopicChange::Partitions(wanted as u32)],
        };
        let command = command.on_behalf_of(Some(access.requester()));
        let what = format!("{} to {wanted}", topic.full_name());
        call.audited(what, call.broker().declarations.declare(command)).await?;
    }
    Ok(())
}
