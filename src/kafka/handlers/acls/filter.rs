//! The filters of DescribeAcls and DeleteAcls (KIP-290).

use super::acl::{ALL_HOSTS, ALL_NAMES, ALLOW, Acl, LITERAL, PREFIXED, USER_PREFIX};
use crate::errors::AdminError;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeAclsRequest;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;

/// The code for any resource type, pattern type, operation or permission type.
const ANY: i8 = 1;
/// The pattern type with which a filter selects all ACLs that apply to a resource name.
const MATCH: i8 = 2;
const MAX_RESOURCE_TYPE: i8 = 7;
const MAX_OPERATION: i8 = 15;

/// An ACL filter whose resource type, pattern type, operation and permission type are known to be valid.
pub(super) struct AclFilter(DeleteAclsFilter);

impl AclFilter {
    pub fn new(filter: DeleteAclsFilter) -> Result<Self, AdminError> {
        let is_known = (ANY..=MAX_RESOURCE_TYPE).contains(&filter.resource_type_filter)
            && (ANY..=PREFIXED).contains(&filter.pattern_type_filter)
            && (ANY..=MAX_OPERATION).contains(&filter.operation)
            && (ANY..=ALLOW).contains(&filter.permission_type);
        if !is_known {
            return Err(AdminError::new(
                ResponseError::InvalidRequest,
                "the filter has an unknown code",
            ));
        }
        Ok(Self(filter))
    }

    pub fn of_request(request: DescribeAclsRequest) -> Result<Self, AdminError> {
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(request.resource_type_filter)
            .with_resource_name_filter(request.resource_name_filter)
            .with_pattern_type_filter(request.pattern_type_filter)
            .with_principal_filter(request.principal_filter)
            .with_host_filter(request.host_filter)
            .with_operation(request.operation)
            .with_permission_type(request.permission_type);
        Self::new(filter)
    }

    pub fn matches(&self, acl: &Acl<'_>) -> bool {
        let same = |wanted: i8, is: i8| wanted == ANY || wanted == is;
        same(self.0.resource_type_filter, acl.grant.resource.kind as i8)
            && same(self.0.operation, acl.grant.operation as i8)
            && same(self.0.permission_type, ALLOW)
            && self.0.host_filter.as_deref().is_none_or(|host| host == ALL_HOSTS)
            && self
                .0
                .principal_filter
                .as_deref()
                .is_none_or(|wanted| wanted.strip_prefix(USER_PREFIX) == Some(&acl.user.name))
            && self.matches_name(&acl.name, acl.pattern)
    }

    fn matches_name(&self, name: &str, pattern: i8) -> bool {
        let requested = self.0.pattern_type_filter;
        let has_name = self
            .0
            .resource_name_filter
            .as_deref()
            .is_none_or(|wanted| match (requested, pattern) {
                (MATCH, PREFIXED) => wanted.starts_with(name),
                (MATCH, LITERAL) => name == wanted || name == ALL_NAMES,
                _ => name == wanted,
            });
        has_name && (matches!(requested, ANY | MATCH) || requested == pattern)
    }
}
