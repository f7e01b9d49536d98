//! The cluster's ACLs and users.

use super::request::{AdminRequest, list};
use super::{ClusterInspector, ReportedAccess, access};
use crate::engine::EngineError;
use crate::librdkafka::{Owned, text};
use migration_api::SourceAcl;
use rdkafka::bindings::rd_kafka_admin_op_t::*;
use rdkafka::bindings::*;
use rdkafka::producer::Producer;
use std::ptr::{null, null_mut};

impl ClusterInspector {
    /// The cluster's id, and what the user may do with the cluster.
    pub fn cluster(&self) -> Result<(String, ReportedAccess), EngineError> {
        // SAFETY: all that is read belongs to the event, which outlives the reads.
        unsafe {
            let event = self.ask(RD_KAFKA_ADMIN_OP_DESCRIBECLUSTER, |client, options, queue| {
                rd_kafka_DescribeCluster(client, options, queue);
            })?;
            let mut count = 0;
            let operations = rd_kafka_DescribeCluster_result_authorized_operations(event.0, &raw mut count);
            let id = text(rd_kafka_DescribeCluster_result_cluster_id(event.0));
            Ok((id, access(null(), operations, count)))
        }
    }

    /// All ACLs. librdkafka reports a refusal as an empty list, so the caller must check for DESCRIBE on the cluster.
    pub fn acls(&self) -> Result<Vec<SourceAcl>, EngineError> {
        // SAFETY: the request copies the filter. librdkafka replaces codes that it does not know by UNKNOWN.
        unsafe {
            let filter = rd_kafka_AclBindingFilter_new(
                rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_ANY,
                null(),
                rd_kafka_ResourcePatternType_t::RD_KAFKA_RESOURCE_PATTERN_ANY,
                null(),
                null(),
                rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_ANY,
                rd_kafka_AclPermissionType_t::RD_KAFKA_ACL_PERMISSION_TYPE_ANY,
                null_mut(),
                0,
            );
            let filter = Owned(filter, rd_kafka_AclBinding_destroy);
            let request = AdminRequest::send(
                self.client.client(),
                RD_KAFKA_ADMIN_OP_DESCRIBEACLS,
                |client, options, queue| rd_kafka_DescribeAcls(client, filter.0, options, queue),
            );
            let event = request.response()?;
            let acls = list(rd_kafka_DescribeAcls_result_acls, event.0)
                .iter()
                .map(|&acl| SourceAcl {
                    resource_type: rd_kafka_AclBinding_restype(acl) as i8,
                    resource_name: text(rd_kafka_AclBinding_name(acl)),
                    pattern_type: rd_kafka_AclBinding_resource_pattern_type(acl) as i8,
                    principal: text(rd_kafka_AclBinding_principal(acl)),
                    host: text(rd_kafka_AclBinding_host(acl)),
                    operation: rd_kafka_AclBinding_operation(acl) as i8,
                    permission: rd_kafka_AclBinding_permission_type(acl) as i8,
                });
            Ok(acls.collect())
        }
    }

    /// The users that have SCRAM credentials.
    pub fn scram_users(&self) -> Result<Vec<String>, EngineError> {
        // SAFETY: an empty list requests all users. All that is read belongs to the event.
        unsafe {
            let request = AdminRequest::send(
                self.client.client(),
                RD_KAFKA_ADMIN_OP_DESCRIBEUSERSCRAMCREDENTIALS,
                |client, options, queue| rd_kafka_DescribeUserScramCredentials(client, null_mut(), 0, options, queue),
            );
            let event = request.response()?;
            let users = list(rd_kafka_DescribeUserScramCredentials_result_descriptions, event.0).iter();
            Ok(users
                .map(|&user| text(rd_kafka_UserScramCredentialsDescription_user(user)))
                .collect())
        }
    }
}
