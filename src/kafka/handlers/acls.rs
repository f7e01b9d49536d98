//! DescribeAcls (29), CreateAcls (30) and DeleteAcls (31): the grants of users, in Kafka's terms (KIP-140).
//!
//! An owner manages the users within its scope. Permissions that come from roles are not listed, just as Kafka lists no
//! ACLs for super users.

mod acl;
mod filter;

use super::configs::invalid_request;
use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors::AdminError;
use acl::{ALL_HOSTS, ALLOW, Acl};
use auth::topic_names::TopicNames;
use auth::{AccessTarget, Action};
use cluster::catalog::{CatalogCommand, CatalogState, Grant, User};
use connections::NoMemory;
use filter::AclFilter;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};

/// Approximate memory of an ACL in a response, without its names.
const ACL_BYTES: usize = 512;

/// Fails if the store has no users, or if the caller may not manage users in any scope.
fn check_owner(access: &Access<'_>) -> Result<(), AdminError> {
    if access.state().is_open() {
        return Err(AdminError::new(
            ResponseError::SecurityDisabled,
            "the store is open: it has no users",
        ));
    }
    if !access.may_somewhere(Action::Administer) {
        return Err(access
            .refused(Action::Administer, "grants", ResponseError::ClusterAuthorizationFailed)
            .into());
    }
    Ok(())
}

fn administers(access: &Access<'_>, user: &User) -> bool {
    AccessTarget::of_scope(access.state(), user.scope).is_some_and(|on| access.may(Action::Administer, on))
}

/// The ACLs of all users that the caller manages. Reserves enough response memory to list each ACL once.
async fn managed_acls<'s>(call: &KafkaCall, access: &Access<'s>) -> Result<Vec<Acl<'s>>, NoMemory> {
    let state = access.state();
    let users: Vec<&User> = state
        .users()
        .map(|user| &**user)
        .filter(|user| administers(access, user))
        .collect();
    let sizes = users.iter().flat_map(|user| {
        user.grants
            .iter()
            .map(|grant| ACL_BYTES + 3 * (user.name.len() + grant.resource.name.len()))
    });
    let bytes = sizes.sum();
    call.reservation.reserve(bytes).await?;
    let acls = users.into_iter().flat_map(|user| {
        let names = call.shared.names.for_scope(state, user.scope, None);
        user.grants.iter().map(move |grant| Acl::of_grant(user, grant, &names))
    });
    Ok(acls.collect())
}

pub(crate) async fn describe_acls(
    call: &KafkaCall,
    request: DescribeAclsRequest,
) -> Result<DescribeAclsResponse, NoMemory> {
    let state = call.view();
    let access = Access::new(call, &state);
    let filter = check_owner(&access).and_then(|()| AclFilter::of_request(request));
    let mut found: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    if let Ok(filter) = &filter {
        for acl in managed_acls(call, &access)
            .await?
            .into_iter()
            .filter(|acl| filter.matches(acl))
        {
            let description = AclDescription::default()
                .with_principal(acl.principal())
                .with_host(StrBytes::from_static_str(ALL_HOSTS))
                .with_operation(acl.grant.operation as i8)
                .with_permission_type(ALLOW);
            found
                .entry((acl.grant.resource.kind, acl.name, acl.pattern))
                .or_default()
                .push(description);
        }
    }
    let resources = found.into_iter().map(|((kind, name, pattern), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(kind as i8)
            .with_resource_name(name)
            .with_pattern_type(pattern)
            .with_acls(acls)
    });
    let (code, message) = AdminError::fields(filter.map(drop));
    Ok(DescribeAclsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_resources(resources.collect()))
}

/// Creates all valid ACLs of the request in one change. Each invalid ACL gets its own error.
pub(crate) async fn create_acls(call: &KafkaCall, request: CreateAclsRequest) -> CreateAclsResponse {
    let state = call.view();
    let access = Access::new(call, &state);
    let mut pending = CatalogState::clone(&state);
    let mut checked = Vec::new();
    for creation in &request.creations {
        checked.push(check_creation(call, &access, creation, &mut pending));
        tokio::task::consume_budget().await;
    }
    let changes = checked
        .iter()
        .flatten()
        .map(|acl| (acl.to_string(), acl.grant_command()))
        .unique_by(|(line, _)| line.clone())
        .collect();
    let declared = declare(call, &access, changes).await;
    let results = checked.into_iter().map(|acl| {
        let (code, message) = AdminError::fields(acl.and_then(|_| declared.clone()));
        AclCreationResult::default()
            .with_error_code(code)
            .with_error_message(message)
    });
    CreateAclsResponse::default().with_results(results.collect())
}

/// Validates one ACL of CreateAcls, and applies it to `pending`: a copy of the catalog to which the preceding ACLs of
/// the request have been applied.
fn check_creation<'s>(
    call: &KafkaCall,
    access: &Access<'s>,
    creation: &AclCreation,
    pending: &mut CatalogState,
) -> Result<Acl<'s>, AdminError> {
    check_owner(access)?;
    let state = access.state();
    let principal = creation.principal.as_str();
    let user = principal
        .strip_prefix(acl::USER_PREFIX)
        .and_then(|name| state.user(name));
    let user = user.filter(|user| administers(access, user)).ok_or_else(|| {
        invalid_request(format!(
            "`{principal:.200}` is not a user that you manage: declare one with DEFINE USER, and name it as \
             User:<name>"
        ))
    })?;
    // The grant would be on another name than the one that was sent.
    if call.has_repaired(&creation.resource_name) {
        return Err(invalid_request("the name of the resource is not valid UTF-8".into()));
    }
    let acl = Acl::of_creation(user, creation, state, &Access::new(call, state).names_of(user.scope))
        .map_err(invalid_request)?;
    pending
        .apply(acl.grant_command())
        .map_err(|error| invalid_request(error.to_string()))?;
    Ok(acl)
}

/// Converts an ACL of CreateAcls to a grant for `user`. `names` says how that user's clients name topics: by plain,
/// short or full names.
///
/// # Errors
/// Says why no grant can express the ACL.
pub fn grant_of_acl(user: &User, acl: &AclCreation, state: &CatalogState, names: &TopicNames) -> Result<Grant, String> {
    Acl::of_creation(user, acl, state, names).map(|acl| acl.grant)
}

pub(crate) async fn delete_acls(call: &KafkaCall, request: DeleteAclsRequest) -> Result<DeleteAclsResponse, NoMemory> {
    let state = call.view();
    let access = Access::new(call, &state);
    let acls = managed_acls(call, &access).await?;
    let mut deleted = BTreeSet::new();
    let mut matches = Vec::new();
    for filter in request.filters {
        let filter = check_owner(&access).and_then(|()| AclFilter::new(filter));
        // List an ACL only for the first filter that matches it, so that it appears at most once in the response.
        let found = filter.map(|filter| {
            acls.iter()
                .positions(|acl| filter.matches(acl))
                .filter(|at| deleted.insert(*at))
                .collect_vec()
        });
        matches.push(found);
        tokio::task::yield_now().await;
    }
    let changes = deleted
        .into_iter()
        .map(|at| (acls[at].to_string(), acls[at].revoke_command()))
        .collect();
    let declared = declare(call, &access, changes).await;
    let results = matches.into_iter().map(|found| {
        let found = found.and_then(|found| declared.clone().map(|()| found));
        let listed = found.iter().flatten().map(|at| matching_acl(&acls[*at])).collect();
        let (code, message) = AdminError::fields(found.map(drop));
        DeleteAclsFilterResult::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_matching_acls(listed)
    });
    Ok(DeleteAclsResponse::default().with_filter_results(results.collect()))
}

fn matching_acl(acl: &Acl<'_>) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_resource_type(acl.grant.resource.kind as i8)
        .with_resource_name(acl.name.clone())
        .with_pattern_type(acl.pattern)
        .with_principal(acl.principal())
        .with_host(StrBytes::from_static_str(ALL_HOSTS))
        .with_operation(acl.grant.operation as i8)
        .with_permission_type(ALLOW)
}

/// Applies all changes to the catalog, or none. Each change comes with its line for the audit log.
async fn declare(
    call: &KafkaCall,
    access: &Access<'_>,
    changes: Vec<(String, CatalogCommand)>,
) -> Result<(), AdminError> {
    if changes.is_empty() {
        return Ok(());
    }
    auth::check_audit_capacity()?;
    let (entries, commands): (Vec<_>, _) = changes
        .into_iter()
        .map(|(line, command)| (call.begin_audit(line), command))
        .unzip();
    let command = CatalogCommand::Batch(commands).on_behalf_of(Some(access.requester()));
    let declared = call
        .broker()
        .declarations
        .declare(command)
        .await
        .map(drop)
        .map_err(AdminError::from);
    entries
        .into_iter()
        .for_each(|entry| entry.finish(&declared, AdminError::is_unknown));
    declared
}
