//! What Java's client and librdkafka do after each error.
//!
//! In two cases the model repeats a request that librdkafka leaves to the application, as it does on Kafka: a query of
//! watermarks at a former leader, and a commit that has failed three times.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Library {
    Java,
    Librdkafka,
}

/// The last three harm the application, so a correct client must never have a reason for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// It repeats the request at the same broker.
    Retry,
    /// It first looks for the leader or the coordinator.
    Refresh,
    /// A producer resends its batches with new sequences, which doubles those that were stored.
    NewEpoch,
    /// A consumer jumps to the start or the end of the partition.
    Reset,
    /// The application gets an error that it takes for final.
    Fatal,
}

impl Library {
    /// The request by which the broker recognises the library.
    pub fn api_versions(self) -> ApiVersionsRequest {
        let (name, version) = match self {
            Self::Java => ("apache-kafka-java", "4.3.0"),
            Self::Librdkafka => ("librdkafka", "2.16.0"),
        };
        ApiVersionsRequest::default()
            .with_client_software_name(name.into())
            .with_client_software_version(version.into())
    }

    /// `follows_failure`: an earlier request of the same pipeline has failed.
    pub fn reaction(self, api: ApiKey, error: ResponseError, follows_failure: bool) -> Reaction {
        use ApiKey::*;
        use Library::{Java, Librdkafka};
        use Reaction::*;
        use ResponseError::*;
        match (self, api, error) {
            (Java, Produce, OutOfOrderSequenceNumber) if follows_failure => Retry,
            (_, Produce, OutOfOrderSequenceNumber | UnknownProducerId | InvalidProducerEpoch) => NewEpoch,
            (_, Produce, NotEnoughReplicas | RequestTimedOut) => Retry,
            (_, Fetch, OffsetOutOfRange) => Reset,
            (Java, Fetch, UnknownLeaderEpoch) => Retry,
            (
                _,
                Fetch | ListOffsets | OffsetForLeaderEpoch,
                FencedLeaderEpoch | UnknownLeaderEpoch | OffsetNotAvailable,
            ) => Refresh,
            (
                _,
                Produce | Fetch | ListOffsets | OffsetForLeaderEpoch | Metadata | ShareFetch | ShareAcknowledge,
                NotLeaderOrFollower | LeaderNotAvailable | KafkaStorageError | UnknownTopicOrPartition,
            ) => Refresh,
            (Librdkafka, ListOffsets, RequestTimedOut) => Retry,
            (Java, ListOffsets | OffsetCommit, RequestTimedOut) => Refresh,
            (Java, SyncGroup, CoordinatorLoadInProgress) => Fatal,
            (Librdkafka, OffsetFetch, NotCoordinator | CoordinatorNotAvailable) => Fatal,
            (_, _, CoordinatorLoadInProgress) => Retry,
            (_, _, NotCoordinator | CoordinatorNotAvailable) => Refresh,
            // Where a library reports these errors, they say that the administrator should repeat the request.
            (_, DeleteRecords, NotLeaderOrFollower | NotEnoughReplicas | RequestTimedOut | KafkaStorageError) => {
                Refresh
            }
            (
                _,
                CreateTopics
                | CreatePartitions
                | DeleteTopics
                | DescribeConfigs
                | AlterConfigs
                | IncrementalAlterConfigs
                | DescribeClientQuotas
                | AlterClientQuotas,
                NotController | RequestTimedOut | KafkaStorageError,
            ) => Refresh,
            _ => Fatal,
        }
    }
}
