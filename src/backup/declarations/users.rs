//! The stored form of users, grants and quotas.

use super::{StoredName, decode_all, decode_scope, encode_scope, proto, unknown};
use crate::error::Result;
use cluster::catalog::{
    Grant, Operation, PasswordHash, QuotaEntity, QuotaKind, QuotaName, QuotaRates, Resource, ResourceKind, Role,
    ScopeName, User,
};
use storage::ids::UserId;

pub(super) fn encode_user(row: User) -> proto::User {
    proto::User {
        id: row.id.0,
        name: row.name,
        scope: Some(encode_scope(row.scope)),
        role: row.role.stored_name(),
        hash: row.hash.expose().to_owned(),
        old_hash: row.old_hash.map(|hash| hash.expose().to_owned()),
        credential: row.credential,
        revision: row.revision,
        grants: row.grants.iter().map(encode_grant).collect(),
        subject: row.subject,
    }
}

pub(super) fn decode_user(stored: proto::User) -> Result<User> {
    let scope = stored.scope.ok_or_else(|| unknown("scope of a user", &stored.name))?;
    Ok(User {
        id: UserId(stored.id),
        name: stored.name,
        scope: decode_scope(scope),
        role: Role::from_stored_name(&stored.role)?,
        hash: PasswordHash::new(stored.hash),
        old_hash: stored.old_hash.map(PasswordHash::new),
        credential: stored.credential,
        revision: stored.revision,
        grants: decode_all(stored.grants, decode_grant)?.into(),
        subject: stored.subject,
    })
}

fn encode_grant(grant: Grant) -> proto::Grant {
    proto::Grant {
        resource_kind: grant.resource.kind as i32,
        operation: grant.operation as i32,
        name: grant.resource.name,
        is_prefix: grant.resource.is_prefix,
        has_short_name: grant.has_short_name,
    }
}

fn decode_grant(stored: proto::Grant) -> Result<Grant> {
    Ok(Grant {
        resource: Resource {
            kind: decode_code(stored.resource_kind, ResourceKind::from_repr)?,
            is_prefix: stored.is_prefix,
            name: stored.name,
        },
        operation: decode_code(stored.operation, Operation::from_repr)?,
        has_short_name: stored.has_short_name,
    })
}

fn decode_code<T>(code: i32, find: fn(i8) -> Option<T>) -> Result<T> {
    let found = i8::try_from(code).ok().and_then(find);
    found.ok_or_else(|| unknown("code in a grant", code))
}

pub(super) fn encode_quota((entity, rates): (QuotaEntity, QuotaRates)) -> proto::Quota {
    let encode_name = |name| match name {
        QuotaName::Default => proto::QuotaName { name: None },
        QuotaName::Named(name) => proto::QuotaName { name: Some(name) },
    };
    proto::Quota {
        scope: match entity.scope {
            None | Some(ScopeName::Store) => Vec::new(),
            Some(ScopeName::Namespace(name)) => vec![name],
            Some(ScopeName::Database { namespace, name }) => vec![namespace, name],
        },
        user: entity.user.map(encode_name),
        client: entity.client.map(encode_name),
        limits: rates
            .into_iter()
            .map(|(kind, limit)| (kind.stored_name(), limit))
            .collect(),
    }
}

pub(super) fn decode_quota(stored: proto::Quota) -> Result<(QuotaEntity, QuotaRates)> {
    let decode_name = |stored: proto::QuotaName| stored.name.map_or(QuotaName::Default, QuotaName::Named);
    let entity = QuotaEntity {
        scope: match &stored.scope[..] {
            [] => None,
            [name] => Some(ScopeName::Namespace(name.clone())),
            [namespace, name] => Some(ScopeName::Database {
                namespace: namespace.clone(),
                name: name.clone(),
            }),
            names => return Err(unknown("scope of a quota", names.join("."))),
        },
        user: stored.user.map(decode_name),
        client: stored.client.map(decode_name),
    };
    let mut rates = QuotaRates::new();
    for (name, limit) in stored.limits {
        rates.insert(QuotaKind::from_stored_name(&name)?, limit);
    }
    Ok((entity, rates))
}
