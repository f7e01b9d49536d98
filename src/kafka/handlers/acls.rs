//! DescribeAcls (29): reports users, roles and grants as Kafka ACLs.
//!
//! A role in the whole store is an ACL for all names (`*`). A role in a namespace or database is an ACL for a
//! name prefix. A grant is an ACL for the topic's name. Group names have no prefix, so group ACLs use `*`,
//! although they hold only in the user's namespaces.

use crate::access::Access;
use crate::access::operation::{self, *};
use crate::call::KafkaCall;
use crate::errors::AdminError;
use auth::topic_names::TopicNames;
use auth::{AccessTarget, Action};
use cluster::catalog::{CatalogState, Role, Scope, User};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;

/// The code for any resource type, pattern type, operation or permission type.
const ANY: i8 = 1;

/// Kafka's resource types.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const MAX_RESOURCE_TYPE: i8 = 7;

/// Kafka's pattern types.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;

/// Kafka's permission types. There are no deny rules.
const ALLOW: i8 = 3;

const ALL_NAMES: &str = "*";
const THE_CLUSTER: &str = "kafka-cluster";
const ALL_HOSTS: &str = "*";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Resource {
    kind: i8,
    name: String,
    pattern: i8,
}

impl Resource {
    fn literal(kind: i8, name: &str) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            pattern: LITERAL,
        }
    }

    fn topics_beginning(name: String) -> Self {
        Self {
            kind: TOPIC,
            name,
            pattern: PREFIXED,
        }
    }
}

/// The allowed operations of a user, with their resources.
type Rules = Vec<(Resource, i8)>;

/// Owners see the users within their scope.
pub(crate) async fn describe_acls(call: &KafkaCall, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let state = call.view();
    if state.is_open() {
        let why = "the store is open: it has no users";
        return refused(AdminError::new(ResponseError::SecurityDisabled, why));
    }
    let access = Access::new(call, &state);
    if !access.may_somewhere(Action::Administer, None) {
        let error = ResponseError::ClusterAuthorizationFailed;
        return refused(access.refused(Action::Administer, "grants", error).into());
    }
    let Some(filter) = Filter::new(&request) else {
        return refused(AdminError::new(ResponseError::InvalidRequest, "invalid filter"));
    };
    let mut found: BTreeMap<Resource, Vec<AclDescription>> = BTreeMap::new();
    let administers = |user: &User| {
        let on = AccessTarget::of_scope(&state, user.scope);
        on.is_some_and(|on| access.may(Action::Administer, on))
    };
    for user in state.users().filter(|user| administers(user)) {
        let principal = format!("User:{}", user.name);
        if !filter.takes_principal(&principal) {
            continue;
        }
        for (resource, operation) in rules(&state, &call.shared.names, user) {
            if filter.takes(&resource, operation) {
                found.entry(resource).or_default().push(
                    AclDescription::default()
                        .with_principal(StrBytes::from_string(principal.clone()))
                        .with_host(StrBytes::from_static_str(ALL_HOSTS))
                        .with_operation(operation)
                        .with_permission_type(ALLOW),
                );
            }
        }
    }
    let resources = found.into_iter().map(|(resource, acls)| {
        DescribeAclsResource::default()
            .with_resource_type(resource.kind)
            .with_resource_name(StrBytes::from_string(resource.name))
            .with_pattern_type(resource.pattern)
            .with_acls(acls)
    });
    DescribeAclsResponse::default()
        .with_error_message(None)
        .with_resources(resources.collect())
}

fn refused(error: AdminError) -> DescribeAclsResponse {
    let (code, message) = AdminError::fields(Err(error));
    DescribeAclsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
}

fn rules(state: &CatalogState, names: &TopicNames, user: &User) -> Rules {
    let mut rules = Rules::new();
    let mut allow = |resource: &Resource, operations: &[i8]| {
        rules.extend(operations.iter().map(|operation| (resource.clone(), *operation)));
    };
    let (groups, cluster) = (
        Resource::literal(GROUP, ALL_NAMES),
        Resource::literal(CLUSTER, THE_CLUSTER),
    );
    if user.granted {
        let (mut reads, mut writes) = (false, false);
        for (id, granted) in &user.grants {
            // A dropped topic may remain in the grants for a moment.
            let Some(name) = state.topic_by_id(*id).and_then(|topic| names.listed_name(topic)) else {
                continue;
            };
            let resource = Resource::literal(TOPIC, &name);
            allow(&resource, &[DESCRIBE, DESCRIBE_CONFIGS]);
            if granted.read {
                allow(&resource, &[READ]);
                reads = true;
            }
            if granted.write {
                allow(&resource, &[WRITE]);
                writes = true;
            }
        }
        if reads {
            allow(&groups, &[READ, DESCRIBE]);
        }
        if writes {
            allow(&cluster, &[IDEMPOTENT_WRITE]);
        }
        return rules;
    }
    let topics = match AccessTarget::of_scope(state, user.scope) {
        Some(AccessTarget::Store) => Resource::literal(TOPIC, ALL_NAMES),
        Some(AccessTarget::Namespace(namespace)) => Resource::topics_beginning(format!("{}.", namespace.name)),
        Some(AccessTarget::Database(database)) => match state.namespace_by_id(database.namespace) {
            Some(namespace) => Resource::topics_beginning(format!("{}.{}.", namespace.name, database.name)),
            None => return rules,
        },
        _ => return rules,
    };
    let topics = match names.plain_database() {
        None => topics,
        // A scope that includes the database covers all topics of this port.
        Some((namespace, database))
            if topics.pattern == LITERAL || format!("{namespace}.{database}.").starts_with(&topics.name) =>
        {
            Resource::literal(TOPIC, ALL_NAMES)
        }
        Some(_) => return rules,
    };
    let whole = user.scope == Scope::Store;
    match user.role {
        Role::Viewer => {
            allow(&topics, &[READ, DESCRIBE, DESCRIBE_CONFIGS]);
            allow(&groups, &[READ, DESCRIBE]);
            allow(&cluster, if whole { &[DESCRIBE, DESCRIBE_CONFIGS] } else { &[] });
        }
        Role::Editor => {
            allow(&topics, &[READ, WRITE, CREATE, DELETE, ALTER]);
            allow(&topics, &[DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS]);
            allow(&groups, &[READ, DELETE, DESCRIBE]);
            allow(&cluster, &[IDEMPOTENT_WRITE]);
            if whole {
                allow(&cluster, &[CREATE, DESCRIBE, DESCRIBE_CONFIGS]);
            }
        }
        Role::Owner => {
            allow(&topics, &[ALL]);
            allow(&groups, &[ALL]);
            allow(&cluster, if whole { &[ALL] } else { &[IDEMPOTENT_WRITE] });
        }
    }
    rules
}

/// The filter of a request, with valid codes.
struct Filter<'r>(&'r DescribeAclsRequest);

impl<'r> Filter<'r> {
    /// `None` if the filter contains unknown codes.
    fn new(request: &'r DescribeAclsRequest) -> Option<Self> {
        let known = (ANY..=MAX_RESOURCE_TYPE).contains(&request.resource_type_filter)
            && (ANY..=PREFIXED).contains(&request.pattern_type_filter)
            && (ANY..=operation::HIGHEST).contains(&request.operation)
            && (ANY..=ALLOW).contains(&request.permission_type);
        known.then_some(Self(request))
    }

    fn takes_principal(&self, principal: &str) -> bool {
        let wanted = &self.0.principal_filter;
        wanted.as_deref().is_none_or(|wanted| wanted == principal)
    }

    fn takes(&self, resource: &Resource, operation: i8) -> bool {
        let same = |wanted: i8, is: i8| wanted == ANY || wanted == is;
        same(self.0.resource_type_filter, resource.kind)
            && same(self.0.operation, operation)
            && same(self.0.permission_type, ALLOW)
            && self.0.host_filter.as_deref().is_none_or(|host| host == ALL_HOSTS)
            && self.takes_name(resource)
    }

    /// With MATCH, all ACLs that apply to the name; otherwise those with exactly this name.
    fn takes_name(&self, resource: &Resource) -> bool {
        let requested = self.0.pattern_type_filter;
        let pattern = matches!(requested, ANY | MATCH) || requested == resource.pattern;
        let Some(wanted) = self.0.resource_name_filter.as_deref() else {
            return pattern;
        };
        let matches = match (requested, resource.pattern) {
            (MATCH, PREFIXED) => wanted.starts_with(&resource.name),
            (MATCH, LITERAL) => resource.name == wanted || resource.name == ALL_NAMES,
            _ => resource.name == wanted,
        };
        pattern && matches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNKNOWN: i8 = 0;

    fn request() -> DescribeAclsRequest {
        DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY)
    }

    fn named(pattern: i8, name: &'static str) -> DescribeAclsRequest {
        let name = Some(StrBytes::from_static_str(name));
        request()
            .with_pattern_type_filter(pattern)
            .with_resource_name_filter(name)
    }

    #[test]
    fn a_filter_of_kinds_that_are_not_known_is_none() {
        assert!(Filter::new(&request()).is_some());
        for bad in [
            request().with_resource_type_filter(UNKNOWN),
            request().with_resource_type_filter(8),
            request().with_pattern_type_filter(UNKNOWN),
            request().with_pattern_type_filter(5),
            request().with_operation(UNKNOWN),
            request().with_operation(15),
            request().with_permission_type(UNKNOWN),
            request().with_permission_type(4),
        ] {
            assert!(Filter::new(&bad).is_none(), "{bad:?}");
        }
    }

    #[test]
    fn names_match_as_kafka_matches_them() {
        let all = Resource::literal(TOPIC, ALL_NAMES);
        let one = Resource::literal(TOPIC, "shop.orders.orders");
        let many = Resource::topics_beginning("shop.".to_owned());
        for (requested, expected) in [
            (request(), [true, true, true]),
            (request().with_pattern_type_filter(LITERAL), [true, true, false]),
            (request().with_pattern_type_filter(PREFIXED), [false, false, true]),
            (named(LITERAL, "shop.orders.orders"), [false, true, false]),
            (named(LITERAL, "*"), [true, false, false]),
            (named(PREFIXED, "shop."), [false, false, true]),
            (named(ANY, "shop."), [false, false, true]),
            (named(MATCH, "shop.orders.orders"), [true, true, true]),
            (named(MATCH, "bank.orders.orders"), [true, false, false]),
        ] {
            let filter = Filter::new(&requested).unwrap();
            let taken = [&all, &one, &many].map(|resource| filter.takes(resource, operation::READ));
            assert_eq!(taken, expected, "{requested:?}");
        }
    }

    #[test]
    fn nothing_is_denied_and_no_host_is_named() {
        let resource = Resource::literal(TOPIC, ALL_NAMES);
        let denied = request().with_permission_type(2);
        assert!(!Filter::new(&denied).unwrap().takes(&resource, operation::READ));
        let host = request().with_host_filter(Some(StrBytes::from_static_str("10.0.0.1")));
        assert!(!Filter::new(&host).unwrap().takes(&resource, operation::READ));
        let other = request().with_operation(operation::WRITE);
        assert!(!Filter::new(&other).unwrap().takes(&resource, operation::READ));
    }
}
