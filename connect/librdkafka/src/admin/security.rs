//! Reads the cluster's ACLs and users, and the operations that the client's user may do (KIP-430).

use super::{Admin, Pending, check_option};
use crate::pointer::{Owned, list, nullable_slice, text};
use migration_api::SourceAcl;
use rdkafka::bindings::rd_kafka_AclOperation_t::*;
use rdkafka::bindings::rd_kafka_admin_op_t::*;
use rdkafka::bindings::*;
use rdkafka::error::RDKafkaErrorCode;
use std::ptr::{null, null_mut};

/// An operation of Kafka's ACLs. The discriminant is its code in the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[repr(u32)]
pub enum Operation {
    Read = RD_KAFKA_ACL_OPERATION_READ as u32,
    Write = RD_KAFKA_ACL_OPERATION_WRITE as u32,
    Describe = RD_KAFKA_ACL_OPERATION_DESCRIBE as u32,
    DescribeConfigs = RD_KAFKA_ACL_OPERATION_DESCRIBE_CONFIGS as u32,
}

/// What the client's user may do with a topic, a group or the cluster, as the cluster reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReportedAccess {
    /// The codes of the allowed operations.
    Allowed(Vec<u32>),
    /// The user may at least describe the resource. The cluster does not report which other operations are allowed.
    Unknown,
    /// The user may not describe the resource, or the resource does not exist.
    Refused(RDKafkaErrorCode),
}

impl ReportedAccess {
    /// Returns the `needed` operations that are known not to be allowed.
    pub fn lacking(&self, needed: &[Operation]) -> Vec<Operation> {
        let lacks = |operation: &Operation| match self {
            Self::Allowed(codes) => !codes.contains(&(*operation as u32)),
            Self::Unknown => false,
            Self::Refused(_) => true,
        };
        needed.iter().copied().filter(lacks).collect()
    }

    /// Reads what the user may do with `resource` from the response to a describe request. `error` is the error that
    /// the response has for this resource.
    ///
    /// # Safety
    /// `error` is null or points to a valid error, and `resource` is a valid argument for `operations`.
    pub(super) unsafe fn read<R>(
        error: *const rd_kafka_error_t,
        operations: unsafe extern "C" fn(*const R, *mut usize) -> *const rd_kafka_AclOperation_t,
        resource: *const R,
    ) -> Self {
        let mut count = 0;
        // SAFETY: the caller promises that `error` and `resource` are valid. librdkafka accepts a null error, and
        // returns NO_ERROR for it. Operations are read as integers, because librdkafka may return values that the Rust
        // enum lacks.
        unsafe {
            let code = rd_kafka_error_code(error).into();
            if code != RDKafkaErrorCode::NoError {
                return Self::Refused(code);
            }
            let first = operations(resource, &raw mut count).cast::<u32>();
            nullable_slice(first, count).map_or(Self::Unknown, |codes| Self::Allowed(codes.to_vec()))
        }
    }
}

impl<'c> Admin<'c> {
    /// Requests the cluster's id, and what the user may do with the cluster.
    pub fn describe_cluster(self) -> Pending<'c, (String, ReportedAccess)> {
        // SAFETY: the options and the queue are alive.
        unsafe {
            self.send(
                RD_KAFKA_ADMIN_OP_DESCRIBECLUSTER,
                decode_cluster,
                |client, options, queue| {
                    check_option(rd_kafka_AdminOptions_set_include_authorized_operations(options, 1));
                    rd_kafka_DescribeCluster(client, options, queue);
                },
            )
        }
    }

    /// Requests all ACLs. If the cluster denies the request, librdkafka returns an empty list. The caller should
    /// therefore first check that it has the DESCRIBE permission on the cluster.
    pub fn describe_acls(self) -> Pending<'c, Vec<SourceAcl>> {
        // SAFETY: the request copies the filter.
        unsafe {
            let filter = rd_kafka_AclBindingFilter_new(
                rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_ANY,
                null(),
                rd_kafka_ResourcePatternType_t::RD_KAFKA_RESOURCE_PATTERN_ANY,
                null(),
                null(),
                RD_KAFKA_ACL_OPERATION_ANY,
                rd_kafka_AclPermissionType_t::RD_KAFKA_ACL_PERMISSION_TYPE_ANY,
                null_mut(),
                0,
            );
            let filter = Owned::new(filter, rd_kafka_AclBinding_destroy).expect("the filter is valid");
            self.send(RD_KAFKA_ADMIN_OP_DESCRIBEACLS, decode_acls, |client, options, queue| {
                rd_kafka_DescribeAcls(client, filter.as_ptr(), options, queue);
            })
        }
    }

    /// Requests the names of the users that have SCRAM credentials.
    pub fn scram_users(self) -> Pending<'c, Vec<String>> {
        let kind = RD_KAFKA_ADMIN_OP_DESCRIBEUSERSCRAMCREDENTIALS;
        // SAFETY: the list of user names may be null, because its length is 0. That requests all users.
        unsafe {
            self.send(kind, decode_users, |client, options, queue| {
                rd_kafka_DescribeUserScramCredentials(client, null_mut(), 0, options, queue);
            })
        }
    }
}

unsafe fn decode_cluster(event: *const rd_kafka_event_t) -> (String, ReportedAccess) {
    // SAFETY: every pointer that is read here points to memory that `event` owns.
    unsafe {
        let access = ReportedAccess::read(null(), rd_kafka_DescribeCluster_result_authorized_operations, event);
        (text(rd_kafka_DescribeCluster_result_cluster_id(event)), access)
    }
}

unsafe fn decode_acls(event: *const rd_kafka_event_t) -> Vec<SourceAcl> {
    // SAFETY: every pointer that is read here points to memory that `event` owns. The ACLs' enum values are valid,
    // because librdkafka replaces codes that it does not know by UNKNOWN.
    unsafe {
        let acls = list(rd_kafka_DescribeAcls_result_acls, event).iter();
        let acls = acls.map(|&acl| SourceAcl {
            resource_type: rd_kafka_AclBinding_restype(acl) as i8,
            resource_name: text(rd_kafka_AclBinding_name(acl)),
            pattern_type: rd_kafka_AclBinding_resource_pattern_type(acl) as i8,
            principal: text(rd_kafka_AclBinding_principal(acl)),
            host: text(rd_kafka_AclBinding_host(acl)),
            operation: rd_kafka_AclBinding_operation(acl) as i8,
            permission: rd_kafka_AclBinding_permission_type(acl) as i8,
        });
        acls.collect()
    }
}

unsafe fn decode_users(event: *const rd_kafka_event_t) -> Vec<String> {
    // SAFETY: every pointer that is read here points to memory that `event` owns.
    unsafe {
        let users = list(rd_kafka_DescribeUserScramCredentials_result_descriptions, event).iter();
        let names = users.map(|&user| text(rd_kafka_UserScramCredentialsDescription_user(user)));
        names.collect()
    }
}
