//! Templates of the requests about connections, topics, settings, ACLs, quotas and the cluster.

use super::Template;
use super::case::{Case, TOPIC_RESOURCE, alter_setting, describe_setting};
use super::outcome::SETTING;
use crate::scenarios::requests::*;
use anyhow::Result;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopicConfig};
use kafka_protocol::messages::*;

/// The timeout of the requests that have one, in milliseconds.
const TIMEOUT: i32 = 10_000;
/// In a filter of ACLs.
const ANY: i8 = 1;
const CLIENT: &str = "client-id";

pub const TEMPLATES: &[Template] = &[
    Template::new(ApiKey::ApiVersions, |case| {
        let request = ApiVersionsRequest::default().with_client_software_name(text("odd"));
        case.encode(&request.with_client_software_version(text("1")))
    }),
    Template::new(ApiKey::SaslHandshake, |case| {
        case.encode(&SaslHandshakeRequest::default().with_mechanism(text("PLAIN")))
    }),
    Template::new(ApiKey::SaslAuthenticate, |case| {
        case.encode(&SaslAuthenticateRequest::default().with_auth_bytes("\0ada\0secret".into()))
    }),
    Template::new(ApiKey::CreateTopics, |case| {
        let request = creation(case);
        case.encode(&request)
    })
    .then(read_topics),
    Template::new(ApiKey::CreateTopics, create_assigned)
        .named(" with assignments")
        .then(read_topics),
    Template::new(ApiKey::DeleteTopics, delete_topics).then(read_topics),
    Template::new(ApiKey::CreatePartitions, create_partitions).then(read_topics),
    Template::new(ApiKey::DescribeConfigs, |case| {
        case.encode(&describe_setting(&case.topic_names(), SETTING))
    }),
    Template::new(ApiKey::AlterConfigs, alter_configs).then(|case| case.read_setting()),
    Template::new(ApiKey::IncrementalAlterConfigs, |case| {
        case.use_own_topics()?;
        case.encode(&alter_setting(&case.topic_names(), SETTING, "5000"))
    })
    .then(|case| case.read_setting()),
    Template::new(ApiKey::DescribeAcls, describe_acls),
    Template::new(ApiKey::CreateAcls, create_acls),
    Template::new(ApiKey::DeleteAcls, delete_acls),
    Template::new(ApiKey::DescribeClientQuotas, |case| {
        remove_quotas(case)?;
        case.call(1, &set_quota(case))?;
        case.wait_for_metadata()?;
        case.encode(&describe_quota(case))
    }),
    Template::new(ApiKey::AlterClientQuotas, |case| {
        remove_quotas(case)?;
        case.encode(&set_quota(case))
    })
    .then(|case| {
        case.wait_for_metadata()?;
        case.read(1, &DescribeClientQuotasRequest::default())
    }),
    Template::new(ApiKey::DescribeUserScramCredentials, |case| {
        let user = describe_user_scram_credentials_request::UserName::default().with_name(case.groups[0].clone());
        case.encode(&DescribeUserScramCredentialsRequest::default().with_users(Some(vec![user])))
    }),
    Template::new(ApiKey::DescribeLogDirs, describe_log_dirs),
    Template::new(ApiKey::ElectLeaders, elect_leaders),
    Template::new(ApiKey::ListPartitionReassignments, list_reassignments),
    Template::new(ApiKey::DescribeQuorum, |case| {
        let topic = describe_quorum_request::TopicData::default()
            .with_topic_name(topic_name("__cluster_metadata"))
            .with_partitions(vec![Default::default()]);
        case.encode(&DescribeQuorumRequest::default().with_topics(vec![topic]))
    }),
    Template::new(ApiKey::DescribeCluster, |case| {
        case.encode(&DescribeClusterRequest::default())
    }),
];

/// Gives the case two topics that do not exist, and returns the request that creates them.
fn creation(case: &mut Case) -> CreateTopicsRequest {
    for (topic, name) in case.topics.iter_mut().zip(["a", "b"]) {
        topic.name = case.session.name(&format!("{}{name}", case.suffix));
    }
    let [mut request, second] = case.topic_names().map(|name| create_topic(&name, 2));
    let config = CreatableTopicConfig::default().with_name(text(SETTING));
    request.topics[0].configs = vec![config.with_value(Some(text("5000")))];
    request.topics.extend(second.topics);
    request
}

fn create_assigned(case: &mut Case) -> Result<Vec<u8>> {
    let broker = case.call(9, &metadata(&[]))?.brokers[0].node_id;
    let mut request = creation(case);
    let topic = &mut request.topics[0];
    topic.num_partitions = -1;
    topic.replication_factor = -1;
    topic.assignments = vec![CreatableReplicaAssignment::default().with_broker_ids(vec![broker])];
    case.encode(&request)
}

/// The number of partitions of each topic.
fn read_topics(case: &mut Case) -> Result<String> {
    case.wait_for_metadata()?;
    let mut counts = Vec::new();
    for name in case.topic_names() {
        counts.push(case.session.quiet(9, &metadata(&[name]))?.topics[0].partitions.len());
    }
    Ok(format!("{counts:?}"))
}

fn delete_topics(case: &mut Case) -> Result<Vec<u8>> {
    case.use_own_topics()?;
    let request = DeleteTopicsRequest::default().with_timeout_ms(TIMEOUT);
    let named = |name| delete_topics_request::DeleteTopicState::default().with_name(Some(name));
    case.encode(&match case.version {
        ..6 => request.with_topic_names(case.topic_names().into()),
        _ => request.with_topics(case.topic_names().map(named).into()),
    })
}

fn create_partitions(case: &mut Case) -> Result<Vec<u8>> {
    case.use_own_topics()?;
    let topics = case.topic_names().map(|name| {
        create_partitions_request::CreatePartitionsTopic::default()
            .with_name(name)
            .with_count(2)
            .with_assignments(None)
    });
    let request = CreatePartitionsRequest::default().with_topics(topics.into());
    case.encode(&request.with_timeout_ms(TIMEOUT))
}

fn alter_configs(case: &mut Case) -> Result<Vec<u8>> {
    case.use_own_topics()?;
    let config = alter_configs_request::AlterableConfig::default()
        .with_name(text(SETTING))
        .with_value(Some(text("5000")));
    let resources = case.topic_names().map(|name| {
        alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(name.0)
            .with_configs(vec![config.clone()])
    });
    case.encode(&AlterConfigsRequest::default().with_resources(resources.into()))
}

fn describe_acls(case: &mut Case) -> Result<Vec<u8>> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_pattern_type_filter(ANY)
        .with_operation(ANY)
        .with_permission_type(ANY);
    case.encode(&request)
}

fn create_acls(case: &mut Case) -> Result<Vec<u8>> {
    const READ: i8 = 3;
    const ALLOW: i8 = 3;
    let creations = case.topic_names().map(|name| {
        create_acls_request::AclCreation::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(name.0)
            .with_principal(text("User:ada"))
            .with_host(text("*"))
            .with_operation(READ)
            .with_permission_type(ALLOW)
    });
    case.encode(&CreateAclsRequest::default().with_creations(creations.into()))
}

fn delete_acls(case: &mut Case) -> Result<Vec<u8>> {
    let filter = delete_acls_request::DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_pattern_type_filter(ANY)
        .with_operation(ANY)
        .with_permission_type(ANY);
    case.encode(&DeleteAclsRequest::default().with_filters(vec![filter]))
}

/// Sets a quota for two client ids.
fn set_quota(case: &Case) -> AlterClientQuotasRequest {
    let operation = OpData::default().with_key(text("producer_byte_rate")).with_value(1e9);
    let entries = case.groups.clone().map(|name| {
        let entity = EntityData::default().with_entity_type(text(CLIENT));
        EntryData::default()
            .with_entity(vec![entity.with_entity_name(Some(name))])
            .with_ops(vec![operation.clone()])
    });
    AlterClientQuotasRequest::default().with_entries(entries.into())
}

fn describe_quota(case: &Case) -> DescribeClientQuotasRequest {
    let component = describe_client_quotas_request::ComponentData::default()
        .with_entity_type(text(CLIENT))
        .with_match(Some(case.groups[0].clone()));
    DescribeClientQuotasRequest::default().with_components(vec![component])
}

/// Removes the quotas of earlier cases.
fn remove_quotas(case: &mut Case) -> Result<()> {
    let all = DescribeClientQuotasRequest::default();
    let entries = case.session.quiet(1, &all)?.entries.into_iter().flatten().map(|entry| {
        let entity = entry.entity.into_iter().map(|part| {
            EntityData::default()
                .with_entity_type(part.entity_type)
                .with_entity_name(part.entity_name)
        });
        let keys = entry.values.into_iter().map(|value| value.key);
        let removals = keys.map(|key| OpData::default().with_key(key).with_remove(true));
        EntryData::default()
            .with_entity(entity.collect())
            .with_ops(removals.collect())
    });
    let removal = AlterClientQuotasRequest::default().with_entries(entries.collect());
    case.session.quiet(1, &removal)?;
    Ok(())
}

fn describe_log_dirs(case: &mut Case) -> Result<Vec<u8>> {
    let topics = case.topic_names().map(|name| {
        describe_log_dirs_request::DescribableLogDirTopic::default()
            .with_topic(name)
            .with_partitions(vec![0])
    });
    case.encode(&DescribeLogDirsRequest::default().with_topics(Some(topics.into())))
}

fn elect_leaders(case: &mut Case) -> Result<Vec<u8>> {
    let topics = case.topic_names().map(|name| {
        elect_leaders_request::TopicPartitions::default()
            .with_topic(name)
            .with_partitions(vec![0])
    });
    let request = ElectLeadersRequest::default().with_timeout_ms(TIMEOUT);
    case.encode(&request.with_topic_partitions(Some(topics.into())))
}

fn list_reassignments(case: &mut Case) -> Result<Vec<u8>> {
    let topics = case.topic_names().map(|name| {
        list_partition_reassignments_request::ListPartitionReassignmentsTopics::default()
            .with_name(name)
            .with_partition_indexes(vec![0])
    });
    let request = ListPartitionReassignmentsRequest::default().with_timeout_ms(TIMEOUT);
    case.encode(&request.with_topics(Some(topics.into())))
}
