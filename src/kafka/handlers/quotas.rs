//! DescribeClientQuotas (48), AlterClientQuotas (49): KIP-546. The only supported quotas are byte rates for users and
//! client ids.

use super::configs::invalid_request;
use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors::AdminError;
use auth::Action;
use cluster::catalog::{CatalogCommand, CatalogError, QuotaEntity, QuotaKind, QuotaName, QuotaRates};
use connections::NoMemory;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::{self as described, ValueData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest, DescribeClientQuotasResponse,
    alter_client_quotas_request as requested, alter_client_quotas_response as altered,
};
use kafka_protocol::protocol::StrBytes;

const USER: &str = "user";
const CLIENT: &str = "client-id";
const IP: &str = "ip";

const KEYS: [(QuotaKind, &str); 2] = [
    (QuotaKind::Write, "producer_byte_rate"),
    (QuotaKind::Read, "consumer_byte_rate"),
];

/// The approximate memory that one quota entity takes in a DescribeClientQuotas response.
const ENTITY_BYTES: usize = 1024;
/// The match type of a quota filter that selects entities with the given name.
const EXACT: i8 = 0;
/// The match type of a quota filter that selects the default entity.
const DEFAULT: i8 = 1;
/// The match type of a quota filter that selects entities with any name.
const ANY: i8 = 2;

/// The client id and the user of a quota entity, where present. Each is paired with Kafka's name for its entity type.
fn parts(entity: &QuotaEntity) -> impl Iterator<Item = (&'static str, &QuotaName)> {
    let parts = [(CLIENT, &entity.client), (USER, &entity.user)].into_iter();
    parts.filter_map(|(kind, name)| Some((kind, name.as_ref()?)))
}

pub(crate) async fn describe_client_quotas(
    call: &KafkaCall,
    request: DescribeClientQuotasRequest,
) -> Result<DescribeClientQuotasResponse, NoMemory> {
    let state = call.view();
    let allowed = Access::new(call, &state).store(Action::DescribeConfigs);
    let checked = allowed.map_err(AdminError::from).and_then(|()| check_filter(&request));
    if checked.is_ok() {
        call.reservation.reserve(state.quotas().count() * ENTITY_BYTES).await?;
    }
    // Leave out the quotas of databases and namespaces, because Kafka's clients know no entity type for them.
    let found = state
        .quotas()
        .filter(|(entity, _)| entity.scope.is_none() && matches(&request, entity));
    let entries = checked.is_ok().then(|| found.map(describe).collect());
    let (code, message) = AdminError::fields(checked);
    Ok(DescribeClientQuotasResponse::default()
        .with_error_code(code)
        // As in Kafka, the message is empty instead of null if there is no error.
        .with_error_message(Some(message.unwrap_or_default()))
        .with_entries(entries))
}

fn check_filter(request: &DescribeClientQuotasRequest) -> Result<(), AdminError> {
    let counts = request.components.iter().counts_by(|component| &component.entity_type);
    for component in &request.components {
        let kind = component.entity_type.as_str();
        let why = match (component.match_type, &component._match) {
            _ if counts[&component.entity_type] > 1 => "is named more than once",
            _ if kind == IP && counts.len() > 1 => "can't be combined with other types",
            (EXACT, Some(_)) | (DEFAULT | ANY, None) if [USER, CLIENT, IP].contains(&kind) => continue,
            (EXACT, Some(_)) | (DEFAULT | ANY, None) if !kind.is_empty() => {
                let why = format!("unknown entity type `{kind:.200}`");
                return Err(AdminError::new(ResponseError::UnsupportedVersion, why));
            }
            _ => "has an invalid match",
        };
        return Err(invalid_request(format!("the entity type `{kind:.200}` {why}")));
    }
    Ok(())
}

/// Whether a quota entity matches the request's filter. If `request.strict` is set, the entity may have a user or a
/// client id only if the filter has a condition for it.
fn matches(request: &DescribeClientQuotasRequest, entity: &QuotaEntity) -> bool {
    let has = |component: &ComponentData| {
        let part = parts(entity).find(|(kind, _)| *kind == component.entity_type.as_str());
        part.is_some_and(|(_, name)| match name {
            QuotaName::Default => component.match_type != EXACT,
            QuotaName::Named(name) => component.match_type == ANY || component._match.as_deref() == Some(name),
        })
    };
    request.components.iter().all(has) && !(request.strict && parts(entity).count() > request.components.len())
}

fn describe((entity, rates): (&QuotaEntity, &QuotaRates)) -> described::EntryData {
    let entity = parts(entity).map(|(kind, name)| {
        let name = match name {
            QuotaName::Default => None,
            QuotaName::Named(name) => Some(StrBytes::from_string(name.clone())),
        };
        described::EntityData::default()
            .with_entity_type(StrBytes::from_static_str(kind))
            .with_entity_name(name)
    });
    let values = KEYS.iter().filter_map(|(kind, key)| {
        let value = ValueData::default().with_key(StrBytes::from_static_str(key));
        Some(value.with_value(*rates.get(kind)? as f64))
    });
    described::EntryData::default()
        .with_entity(entity.collect())
        .with_values(values.collect())
}

pub(crate) async fn alter_client_quotas(
    call: &KafkaCall,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let mut entries = Vec::with_capacity(request.entries.len());
    for entry in request.entries {
        let (code, message) = AdminError::fields(alter(call, &entry, request.validate_only).await);
        let entity = entry.entity.into_iter().map(|part| {
            altered::EntityData::default()
                .with_entity_type(part.entity_type)
                .with_entity_name(part.entity_name)
        });
        let response = altered::EntryData::default().with_entity(entity.collect());
        entries.push(response.with_error_code(code).with_error_message(message));
    }
    AlterClientQuotasResponse::default().with_entries(entries)
}

async fn alter(call: &KafkaCall, entry: &requested::EntryData, validate_only: bool) -> Result<(), AdminError> {
    let state = call.view();
    let access = Access::new(call, &state);
    access.store(Action::Administer)?;
    let entity = entity(&entry.entity)?;
    let changes = changes(&entry.ops)?;
    let audit_line = format!("{entity:?} {changes:?}");
    let command = CatalogCommand::AlterQuota { entity, changes };
    let invalid = |error: CatalogError| invalid_request(error.to_string());
    (*state).clone().apply(command.clone()).map_err(invalid)?;
    if !validate_only {
        let command = command.on_behalf_of(Some(access.requester()));
        call.audited(audit_line, call.broker().declarations.declare(command))
            .await?;
    }
    Ok(())
}

fn entity(parts: &[requested::EntityData]) -> Result<QuotaEntity, AdminError> {
    let mut entity = QuotaEntity::default();
    for part in parts {
        let kind = part.entity_type.as_str();
        let slot = match kind {
            USER => &mut entity.user,
            CLIENT => &mut entity.client,
            _ => {
                let why = format!("`{kind:.200}` can't have quotas, only {USER} and {CLIENT}");
                return Err(invalid_request(why));
            }
        };
        let name = part.entity_name.as_ref().map(|name| QuotaName::Named(name.to_string()));
        if slot.replace(name.unwrap_or(QuotaName::Default)).is_some() {
            return Err(invalid_request(format!("{kind} is named more than once")));
        }
    }
    Ok(entity)
}

fn changes(operations: &[requested::OpData]) -> Result<Vec<(QuotaKind, Option<u64>)>, AdminError> {
    let mut changes = Vec::new();
    for operation in operations {
        let key = operation.key.as_str();
        let value = operation.value;
        let Some((kind, _)) = KEYS.into_iter().find(|(_, known)| *known == key) else {
            let why = format!("`{key:.200}` is not supported, only producer_byte_rate and consumer_byte_rate");
            return Err(invalid_request(why));
        };
        if changes.iter().any(|(other, _)| *other == kind) {
            return Err(invalid_request(format!("{key} is named more than once")));
        }
        let is_valid = (1.0..=i64::MAX as f64).contains(&value) && value.fract() == 0.0;
        if !operation.remove && !is_valid {
            return Err(invalid_request(format!(
                "{key} must be a whole number above 0, not {value}"
            )));
        }
        changes.push((kind, (!operation.remove).then_some(value as i64 as u64)));
    }
    Ok(changes)
}
