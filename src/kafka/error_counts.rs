//! Counts the error codes that clients receive. Each response is counted by the member that sends it to the client.
//!
//! A response without errors costs one comparison for each of its partitions, and takes no lock and no memory. The
//! number of series is bounded, because the labels come only from this program.

use super::table::Api;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Encodable;
use metrics::{KafkaMetrics, Names};
use std::collections::BTreeMap;

/// How often each error code occurs in one response.
#[derive(Default)]
pub(crate) struct ErrorCounts(BTreeMap<i16, u64>);

impl ErrorCounts {
    fn add(&mut self, code: i16) {
        if code != 0 {
            *self.0.entry(code).or_default() += 1;
        }
    }

    /// The name of the most frequent error, if there is any error.
    pub fn most_frequent(&self) -> Option<String> {
        let (code, _) = self.0.iter().max_by_key(|(_, count)| **count)?;
        Some(error_name(*code))
    }

    pub fn record(self, metrics: &KafkaMetrics, api: &Api) {
        for (code, count) in self.0 {
            let labels: Names = vec![("api", api.name().into()), ("error", error_name(code).into())];
            metrics.errors.get_or_create(&labels).inc_by(count);
        }
    }
}

impl FromIterator<ResponseError> for ErrorCounts {
    fn from_iter<I: IntoIterator<Item = ResponseError>>(errors: I) -> Self {
        let mut counts = Self::default();
        errors.into_iter().for_each(|error| counts.add(error.code()));
        counts
    }
}

/// Kafka's name of an error, such as `NOT_COORDINATOR`, or the code if the codec does not know it.
fn error_name(code: i16) -> String {
    let camel_case = match ResponseError::try_from_code(code) {
        None | Some(ResponseError::Unknown(_)) => return code.to_string(),
        Some(error) => error.to_string(),
    };
    let mut name = String::new();
    for character in camel_case.chars() {
        if character.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(character.to_ascii_uppercase());
    }
    name
}

/// A response that can be sent to a client.
pub(crate) trait ResponseBody: Encodable {
    fn errors(&self) -> ErrorCounts;
}

/// Implements [`ResponseBody`]. A plain field is an error code, and a field with braces is a list.
macro_rules! error_fields {
    (@field $counts:ident $parent:ident $code:ident) => { $counts.add($parent.$code) };
    (@field $counts:ident $parent:ident $list:ident { $($field:ident $({ $($inner:tt)+ })?),+ }) => {
        for entry in &$parent.$list {
            $(error_fields!(@field $counts entry $field $({ $($inner)+ })?);)+
        }
    };
    ($($response:ident { $($field:ident $({ $($inner:tt)+ })?),+ })+) => {$(
        impl ResponseBody for $response {
            fn errors(&self) -> ErrorCounts {
                let mut counts = ErrorCounts::default();
                let response = self;
                $(error_fields!(@field counts response $field $({ $($inner)+ })?);)+
                counts
            }
        }
    )+};
}

error_fields! {
    AlterClientQuotasResponse { entries { error_code } }
    AlterConfigsResponse { responses { error_code } }
    AlterShareGroupOffsetsResponse { error_code, responses { partitions { error_code } } }
    ApiVersionsResponse { error_code }
    ConsumerGroupDescribeResponse { groups { error_code } }
    ConsumerGroupHeartbeatResponse { error_code }
    CreateAclsResponse { results { error_code } }
    CreatePartitionsResponse { results { error_code } }
    CreateTopicsResponse { topics { error_code, topic_config_error_code } }
    DeleteAclsResponse { filter_results { error_code, matching_acls { error_code } } }
    DeleteGroupsResponse { results { error_code } }
    DeleteRecordsResponse { topics { partitions { error_code } } }
    DeleteShareGroupOffsetsResponse { error_code, responses { error_code } }
    DeleteTopicsResponse { responses { error_code } }
    DescribeAclsResponse { error_code }
    DescribeClientQuotasResponse { error_code }
    DescribeClusterResponse { error_code }
    DescribeConfigsResponse { results { error_code } }
    DescribeGroupsResponse { groups { error_code } }
    DescribeLogDirsResponse { error_code, results { error_code } }
    DescribeQuorumResponse { error_code, topics { partitions { error_code } } }
    DescribeShareGroupOffsetsResponse { groups { topics { partitions { error_code } }, error_code } }
    DescribeUserScramCredentialsResponse { error_code, results { error_code } }
    ElectLeadersResponse { error_code, replica_election_results { partition_result { error_code } } }
    FindCoordinatorResponse { error_code, coordinators { error_code } }
    HeartbeatResponse { error_code }
    IncrementalAlterConfigsResponse { responses { error_code } }
    InitProducerIdResponse { error_code }
    JoinGroupResponse { error_code }
    LeaveGroupResponse { error_code, members { error_code } }
    ListGroupsResponse { error_code }
    ListOffsetsResponse { topics { partitions { error_code } } }
    ListPartitionReassignmentsResponse { error_code }
    MetadataResponse { topics { error_code, partitions { error_code } }, error_code }
    OffsetCommitResponse { topics { partitions { error_code } } }
    OffsetDeleteResponse { error_code, topics { partitions { error_code } } }
    OffsetFetchResponse {
        topics { partitions { error_code } }, error_code, groups { topics { partitions { error_code } }, error_code }
    }
    OffsetForLeaderEpochResponse { topics { partitions { error_code } } }
    ProduceResponse { responses { partition_responses { error_code } } }
    SaslAuthenticateResponse { error_code }
    SaslHandshakeResponse { error_code }
    ShareAcknowledgeResponse { error_code, responses { partitions { error_code } } }
    ShareFetchResponse { error_code, responses { partitions { error_code, acknowledge_error_code } } }
    ShareGroupDescribeResponse { groups { error_code } }
    ShareGroupHeartbeatResponse { error_code }
    SyncGroupResponse { error_code }
}
