//! DescribeConfigs (32), AlterConfigs (33), IncrementalAlterConfigs (44).

mod groups;

use crate::access::Access;
use crate::call::KafkaCall;
use crate::endpoints::{Brokers, Endpoint};
use crate::errors::AdminError;
use crate::topic_configs::{
    ADVERTISED_LISTENERS, BROKER_KEYS, ConfigKey, ConfigSource, TOPIC_KEYS, broker_value, changes, check,
    check_cleanup, effective_settings, find, log_ignored, node_value, set, settings, topic_value,
};
use auth::Action;
use cluster::catalog::{CatalogCommand, CatalogState, TopicSpec};
use connections::NoMemory;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_response,
    incremental_alter_configs_response,
};
use kafka_protocol::protocol::StrBytes;
use std::net::SocketAddr;
use storage::planted::{self, Bug};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;

/// Approximate memory of a setting in a response, without its synonyms and documentation.
pub(super) const CONFIG_BYTES: usize = 224;
/// The operation of IncrementalAlterConfigs that sets a key.
const SET: i8 = 0;
/// The operation of IncrementalAlterConfigs that resets a key to its default.
const DELETE: i8 = 1;
/// The operation of IncrementalAlterConfigs that adds items to a list.
const APPEND: i8 = 2;
/// The operation of IncrementalAlterConfigs that removes items from a list.
const SUBTRACT: i8 = 3;

pub(super) fn invalid_request(message: String) -> AdminError {
    AdminError::new(ResponseError::InvalidRequest, message)
}

fn unknown_kind(kind: i8) -> AdminError {
    invalid_request(format!("resource type {kind} has no configuration here"))
}

/// A configuration key's name, its value, and where that value was set.
type NamedValue = (&'static str, (String, ConfigSource));

/// A configuration key with its value, as DescribeConfigs reports it for a resource.
struct ConfigEntry {
    key: &'static ConfigKey,
    value: NamedValue,
    read_only: bool,
    /// Kafka's config synonyms: the value set on the resource and the default that it overrides, each with the name of
    /// its key.
    synonyms: Vec<NamedValue>,
}

pub(crate) async fn describe_configs(
    call: &KafkaCall,
    request: DescribeConfigsRequest,
) -> Result<DescribeConfigsResponse, NoMemory> {
    let state = call.view();
    let access = Access::new(call, &state);
    let synonyms = request.include_synonyms;
    let docs = request.include_documentation;
    let key_bytes = CONFIG_BYTES * (1 + usize::from(synonyms) + usize::from(docs));
    let resources = request.resources.iter();
    let bytes = resources
        .map(|resource| response_bytes(&access, resource, key_bytes))
        .sum();
    call.reservation.reserve(bytes).await?;
    let results = request.resources.into_iter().map(|resource| {
        // An empty list means all keys, like null.
        let requested = resource.configuration_keys.filter(|keys| !keys.is_empty());
        let wanted = |name: &str| requested.as_ref().is_none_or(|keys| keys.iter().any(|k| &**k == name));
        let described = entries(call, &access, resource.resource_type, &resource.resource_name);
        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name);
        match described {
            Ok(entries) => {
                let entries = entries.into_iter().filter(|entry| wanted(entry.value.0));
                result.with_configs(entries.map(|entry| describe(call, entry, synonyms, docs)).collect())
            }
            Err(error) => {
                let (code, message) = AdminError::fields(Err(error));
                result.with_error_code(code).with_error_message(message)
            }
        }
    });
    Ok(DescribeConfigsResponse::default().with_results(results.collect()))
}

/// Approximate memory, in bytes, of one resource's part of the response. `key_bytes` is the memory for each
/// configuration key. Each value that was set on a topic counts four times, because the response may hold four copies
/// of it.
fn response_bytes(access: &Access<'_>, resource: &DescribeConfigsResource, key_bytes: usize) -> usize {
    let topic = access.names.topic(access.state(), &resource.resource_name).ok();
    let values = topic.iter().flat_map(|topic| topic.kafka_configs.values());
    let keys = TOPIC_KEYS.len()
        + if resource.resource_type == BROKER {
            BROKER_KEYS.len()
        } else {
            0
        };
    keys * key_bytes + 4 * values.map(String::len).sum::<usize>()
}

/// The configuration of a resource.
fn entries(call: &KafkaCall, access: &Access<'_>, kind: i8, name: &str) -> Result<Vec<ConfigEntry>, AdminError> {
    let state = access.state();
    let config = &call.shared.config;
    match kind {
        TOPIC => {
            let settings = effective_settings(state, access.topic(Action::DescribeConfigs, name)?);
            let entries = TOPIC_KEYS.iter().map(|key| {
                let (value, source) = topic_value(&settings, config, key);
                let own = (source == ConfigSource::Topic).then(|| (key.name, (value.clone(), source)));
                let default = key.broker_key.map(|name| (name, node_value(config, key)));
                ConfigEntry {
                    key,
                    value: (key.name, (value, source)),
                    read_only: false,
                    synonyms: own.into_iter().chain(default).collect(),
                }
            });
            Ok(entries.collect())
        }
        BROKER => {
            access.cluster(Action::DescribeConfigs)?;
            if name.is_empty() {
                // An empty broker name requests the dynamic defaults of all brokers. There are none, as no broker
                // setting can be changed at run time.
                return Ok(Vec::new());
            }
            // Behind a load balancer, requests for another member may arrive here. All members should have the same
            // configuration, so this node responds with its own.
            check_broker(call, state, name, call.brokers(state).listed())?;
            let groups = call.shared.groups.config();
            let replicas = state.replicas(None);
            let topics = TOPIC_KEYS.iter();
            let topics = topics.filter_map(|key| Some((key, (key.broker_key?, node_value(config, key)))));
            let own = BROKER_KEYS.iter();
            let own = own.map(|key| {
                let value = match key.name {
                    ADVERTISED_LISTENERS => (advertised_listeners(call, state, name), ConfigSource::Node),
                    _ => broker_value(config, groups, replicas, key),
                };
                (key, (key.name, value))
            });
            let entries = topics.chain(own).map(|(key, value)| ConfigEntry {
                key,
                value: value.clone(),
                read_only: true,
                synonyms: vec![value],
            });
            Ok(entries.sorted_by_key(|entry| entry.value.0).collect())
        }
        GROUP => groups::entries(call, access, name),
        kind => Err(unknown_kind(kind)),
    }
}

/// The addresses that Metadata reports for the broker with the id `broker`, on each listener.
fn advertised_listeners(call: &KafkaCall, state: &CatalogState, broker: &str) -> String {
    let mut addresses = call.shared.listeners.iter().filter_map(|listener| {
        // `reached` is the fallback for a listener without an advertised address. For the client's own listener, it is
        // the address that the client connected to, which may have a proxy's port. For any other listener, it is the
        // same IP address with that listener's port.
        let reached = if *listener == call.peer.listener {
            call.peer.local
        } else {
            SocketAddr::new(call.peer.local.ip(), listener.port)
        };
        let members = call.broker().routes().members();
        let brokers = Brokers::new(state, call.shared.node, members, listener, reached);
        let address = brokers.address_of(broker.parse().ok()?)?;
        Some(format!("{}://{address}", listener.kafka_name(!state.is_open())))
    });
    addresses.join(",")
}

/// Checks that `name` is the id of this broker or of one in `others`. An empty name, which means all brokers, is
/// accepted too.
fn check_broker(call: &KafkaCall, state: &CatalogState, name: &str, others: &[Endpoint]) -> Result<(), AdminError> {
    let own = state.member(call.shared.node).map(|m| m.broker.0);
    let is_accepted = |id| Some(id) == own || others.iter().any(|other| other.broker == id);
    if name.is_empty() || name.parse().is_ok_and(is_accepted) {
        return Ok(());
    }
    let own = own.unwrap_or(-1);
    Err(invalid_request(format!("this is broker {own}, not {name:?}")))
}

fn describe(call: &KafkaCall, entry: ConfigEntry, synonyms: bool, docs: bool) -> DescribeConfigsResourceResult {
    let synonyms = entry.synonyms.into_iter().filter(|_| synonyms);
    let synonyms = synonyms.map(|(name, (value, source))| {
        DescribeConfigsSynonym::default()
            .with_name(StrBytes::from_static_str(name))
            .with_value(Some(StrBytes::from_string(value)))
            .with_source(source as i8)
    });
    let (name, (value, source)) = entry.value;
    let result = DescribeConfigsResourceResult::default()
        .with_name(StrBytes::from_static_str(name))
        .with_value(Some(StrBytes::from_string(value)))
        .with_read_only(entry.read_only)
        .with_config_source(source as i8)
        .with_synonyms(synonyms.collect());
    match call.version {
        3.. => result
            .with_config_type(entry.key.values.type_code())
            .with_documentation(docs.then(|| StrBytes::from_static_str(entry.key.doc))),
        _ => result,
    }
}

pub(crate) async fn incremental_alter_configs(
    call: &KafkaCall,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let replaces_all = false;
    let outcomes = alter_all(call, request.resources, request.validate_only, replaces_all).await;
    let responses = outcomes.into_iter().map(|(kind, name, (code, message))| {
        incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_error_code(code)
            .with_error_message(message)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

/// Replaces the whole configuration. Settings that the request omits get the node's default.
pub(crate) async fn alter_configs(call: &KafkaCall, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let resources = request.resources.into_iter().map(|resource| {
        let configs = resource.configs.into_iter().map(|config| {
            AlterableConfig::default()
                .with_name(config.name)
                .with_config_operation(SET)
                .with_value(config.value)
        });
        AlterConfigsResource::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_configs(configs.collect())
    });
    let replaces_all = true;
    let outcomes = alter_all(call, resources.collect(), request.validate_only, replaces_all).await;
    let responses = outcomes.into_iter().map(|(kind, name, (code, message))| {
        alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_error_code(code)
            .with_error_message(message)
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

/// Alters the configuration of each resource. Returns the type, name, error code and error message for each. If the
/// request names a resource more than once, all its entries are refused, because one change could undo another.
async fn alter_all(
    call: &KafkaCall,
    resources: Vec<AlterConfigsResource>,
    validate_only: bool,
    replace: bool,
) -> Vec<(i8, StrBytes, (i16, Option<StrBytes>))> {
    let id = |resource: &AlterConfigsResource| (resource.resource_type, resource.resource_name.clone());
    let counts = resources.iter().counts_by(id);
    let mut outcomes = Vec::with_capacity(resources.len());
    for resource in resources {
        let repeated = counts[&id(&resource)] > 1;
        let outcome = match check_names(&resource, repeated).and_then(|()| alter_command(call, &resource, replace)) {
            Ok(Some(command)) if !validate_only => call
                .audited(audit_line(call, &resource), call.broker().declarations.declare(command))
                .await
                .map(|_| log_ignored_configs(call, &resource)),
            checked => checked.map(drop),
        };
        let (kind, name) = id(&resource);
        outcomes.push((kind, name, AdminError::fields(outcome)));
    }
    outcomes
}

/// Logs the settings without effect that a successful request has given to a topic.
fn log_ignored_configs(call: &KafkaCall, resource: &AlterConfigsResource) {
    let state = call.view();
    if resource.resource_type == TOPIC
        && let Ok(topic) = Access::new(call, &state).names.topic(&state, &resource.resource_name)
    {
        log_ignored(&state, topic, |name| {
            resource.configs.iter().any(|config| &*config.name == name)
        });
    }
}

/// Describes a change of a topic or a group for the audit log. Values are truncated, so that a long value can't hide
/// the other changes.
fn audit_line(call: &KafkaCall, resource: &AlterConfigsResource) -> String {
    let state = call.view();
    let name = &resource.resource_name;
    let object = match Access::new(call, &state).names.parse(&state, name) {
        Ok(path) if resource.resource_type == TOPIC => format!("topic {path}"),
        _ => format!("group {name}"),
    };
    let is_known = |config: &&AlterableConfig| resource.resource_type != TOPIC || find(&config.name).is_ok();
    let mut changes = resource.configs.iter().filter(is_known).map(|config| {
        let name = &config.name;
        let value = config.value.as_deref().unwrap_or_default().trim();
        match config.config_operation {
            SET => format!("{name}={value:.60}"),
            APPEND => format!("{name}+={value:.60}"),
            SUBTRACT => format!("{name}-={value:.60}"),
            _ => format!("{name} removed"),
        }
    });
    format!("{object}: {}", changes.join(", "))
}

fn check_names(resource: &AlterConfigsResource, repeated: bool) -> Result<(), AdminError> {
    let twice = resource.configs.iter().map(|config| &config.name).duplicates().next();
    match twice.or_else(|| repeated.then_some(&resource.resource_name)) {
        Some(name) => Err(invalid_request(format!("{name} is named more than once"))),
        None => Ok(()),
    }
}

/// The command that makes the requested changes; `None` if the request names no known key.
fn alter_command(
    call: &KafkaCall,
    resource: &AlterConfigsResource,
    replace: bool,
) -> Result<Option<CatalogCommand>, AdminError> {
    let state = call.view();
    let access = Access::new(call, &state);
    let by = Some(access.requester());
    match resource.resource_type {
        TOPIC if resource.resource_name.is_empty() => return Err(invalid_request("the topic name is empty".into())),
        TOPIC => {}
        BROKER => {
            access.store(Action::Administer)?;
            check_broker(call, &state, &resource.resource_name, &[])?;
            let why = "a broker's configuration can't be changed at run time";
            return Err(invalid_request(why.to_owned()));
        }
        GROUP => return Ok(Some(groups::alter(call, &access, resource, replace)?.on_behalf_of(by))),
        kind => return Err(unknown_kind(kind)),
    }
    let topic = access.topic(Action::AlterConfigs, &resource.resource_name)?;
    let before = settings(topic);
    let mut after = if replace { TopicSpec::default() } else { before.clone() };
    for config in &resource.configs {
        change(call, &mut after, config)?;
    }
    // If the request resets `retention.ms`, the topic normally keeps its records forever. Applying the default
    // retention of new topics instead could delete records. But if the topic's retention already equals that default,
    // leave it unchanged.
    if state.retain_ms_for(&topic.namespace_name, &after) == before.retain_ms {
        after.retain_ms = before.retain_ms;
    }
    if planted::has(Bug::ComparesLocally) && after == before {
        return Ok(None);
    }
    check_cleanup(&after)?;
    if after.min_in_sync != before.min_in_sync
        && let Some(namespace) = state.namespace_by_id(topic.namespace)
    {
        check(&after, &state, namespace.replication)?;
    }
    let is_named = |name: &str| replace || resource.configs.iter().any(|config| &*config.name == name);
    let topic = topic.id;
    let changes = changes(&after, is_named);
    Ok((!changes.is_empty()).then(|| CatalogCommand::AlterTopic { topic, changes }.on_behalf_of(by)))
}

fn change(call: &KafkaCall, settings: &mut TopicSpec, change: &AlterableConfig) -> Result<(), AdminError> {
    let config = &call.shared.config;
    let name = &*change.name;
    let value = || {
        let value = change.value.as_deref();
        value.ok_or_else(|| invalid_request(format!("{name} has no value")))
    };
    match change.config_operation {
        SET => set(settings, name, Some(value()?)),
        DELETE if find(name).is_ok() => set(settings, name, None),
        DELETE => Ok(()),
        operation @ (APPEND | SUBTRACT) => {
            let key = find(name)?;
            if !key.values.is_list() {
                let why = format!("{name} is not a list");
                return Err(AdminError::new(ResponseError::InvalidConfig, why));
            }
            let (current, _) = topic_value(settings, config, key);
            let mut items: Vec<&str> = current.split(',').filter(|i| !i.is_empty()).collect();
            for item in value()?.split(',').map(str::trim).filter(|i| !i.is_empty()) {
                match operation {
                    APPEND if !items.contains(&item) => items.push(item),
                    SUBTRACT => items.retain(|i| *i != item),
                    _ => {}
                }
            }
            set(settings, name, Some(&items.join(",")))
        }
        other => Err(invalid_request(format!("invalid operation {other} on {name}"))),
    }
}
