//! Maps the errors of other modules to Kafka error codes.
//!
//! A write with an unknown outcome never gets UNKNOWN_SERVER_ERROR (-1): the Java client would drop the batch and shift
//! its sequences (KAFKA-14034). It gets REQUEST_TIMED_OUT (7), which every producer retries.

use auth::topic_names::NameError;
use broker::queues::QueueError;
use broker::{AccessError, AppendError, DeleteError};
use cluster::catalog::{CatalogError, CatalogFailure, ObjectKind};
use cluster::raft::ProposeError;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use partition_log::ReadError;

pub(crate) fn name(error: NameError) -> ResponseError {
    match error {
        NameError::Invalid => ResponseError::InvalidTopicException,
        NameError::Unknown => ResponseError::UnknownTopicOrPartition,
    }
}

/// A longer message keeps half as many bytes of its start, and of its end.
const MAX_MESSAGE_BYTES: usize = 1200;

/// Why an administrative request is refused: an error code, and a message for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AdminError {
    pub code: ResponseError,
    pub message: String,
}

impl AdminError {
    /// Leaves out the middle of a long `message`, because it may quote a huge name or value.
    pub(crate) fn new(code: ResponseError, message: impl Into<String>) -> Self {
        let mut message: String = message.into();
        if message.len() > MAX_MESSAGE_BYTES {
            let kept = MAX_MESSAGE_BYTES / 2;
            let middle = message.floor_char_boundary(kept)..message.ceil_char_boundary(message.len() - kept);
            message.replace_range(middle, "..");
        }
        Self { code, message }
    }

    /// Whether the outcome is unknown: the change may still be applied despite the error.
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(
            self.code,
            ResponseError::RequestTimedOut | ResponseError::CoordinatorNotAvailable
        )
    }

    /// Converts an outcome to the error code and the error message of a response.
    pub(crate) fn fields(outcome: Result<(), Self>) -> (i16, Option<StrBytes>) {
        match outcome {
            Ok(()) => (0, None),
            Err(Self { code, message }) => (code.code(), Some(StrBytes::from_string(message))),
        }
    }
}

/// Adds a clearer message for the codes whose standard text would not help users.
impl From<ResponseError> for AdminError {
    fn from(code: ResponseError) -> Self {
        let message = match code {
            ResponseError::InvalidTopicException => NameError::Invalid.to_string(),
            ResponseError::UnknownTopicOrPartition => NameError::Unknown.to_string(),
            ResponseError::UnknownTopicId => "no topic has this id".to_owned(),
            ResponseError::TopicAuthorizationFailed => "this user is not authorized for this topic".to_owned(),
            ResponseError::ClusterAuthorizationFailed => "this user is not authorized for the store".to_owned(),
            code => code.to_string(),
        };
        Self { code, message }
    }
}

impl From<auth::AuditLogFull> for AdminError {
    fn from(error: auth::AuditLogFull) -> Self {
        Self::new(ResponseError::RequestTimedOut, error.to_string())
    }
}

impl From<CatalogFailure> for AdminError {
    fn from(error: CatalogFailure) -> Self {
        Self::new(catalog(&error), error.to_string())
    }
}

/// The error for one group of a multi-group request, if the response has no memory left for that group. Clients then
/// request the group again.
pub(crate) fn no_memory(_: connections::NoMemory) -> ResponseError {
    ResponseError::CoordinatorLoadInProgress
}

/// Returns the Kafka error code for a failed proposal to a data range.
pub(crate) fn propose(error: &ProposeError) -> ResponseError {
    match error {
        ProposeError::NotLeader { .. } | ProposeError::Late => ResponseError::NotLeaderOrFollower,
        ProposeError::NoSpace => ResponseError::KafkaStorageError,
        ProposeError::Stalled(_) => ResponseError::NotEnoughReplicas,
        ProposeError::TooLarge(_) => ResponseError::RecordListTooLarge,
        ProposeError::Unknown(_) => ResponseError::RequestTimedOut,
        ProposeError::Fatal(_) => ResponseError::NotLeaderOrFollower,
    }
}

pub(crate) fn append(error: &AppendError) -> ResponseError {
    match error {
        AppendError::Propose(e) => propose(e),
        AppendError::OutOfOrderSequence { .. } => ResponseError::OutOfOrderSequenceNumber,
        AppendError::InvalidProducerEpoch { .. } => ResponseError::InvalidProducerEpoch,
        // The batch is a duplicate, but is older than the five batches that are remembered for each producer. Return
        // the same code as Kafka 4.3.1 does in this case.
        AppendError::DuplicateSequence => ResponseError::OutOfOrderSequenceNumber,
        AppendError::NotEnoughReplicas => ResponseError::NotEnoughReplicas,
        // Use a retriable error. The batch may be a retry of one that is already stored, and a final error would tell
        // the producer that it was not stored.
        AppendError::StorageQuota => ResponseError::KafkaStorageError,
        AppendError::Gone => ResponseError::UnknownTopicOrPartition,
    }
}

pub(crate) fn access(error: &AccessError) -> ResponseError {
    match error {
        AccessError::NotLeader => ResponseError::NotLeaderOrFollower,
        AccessError::FencedEpoch => ResponseError::FencedLeaderEpoch,
        AccessError::UnknownEpoch => ResponseError::UnknownLeaderEpoch,
        AccessError::Read(ReadError::OutOfRange { .. }) => ResponseError::OffsetOutOfRange,
        AccessError::Read(ReadError::Storage { .. } | ReadError::Shortage { .. }) => ResponseError::KafkaStorageError,
    }
}

pub(crate) fn queue(error: QueueError) -> ResponseError {
    match error {
        QueueError::Unknown => ResponseError::RequestTimedOut,
        QueueError::NotLeader => ResponseError::NotLeaderOrFollower,
        QueueError::Dropped => ResponseError::UnknownTopicOrPartition,
        QueueError::NotHeld => ResponseError::InvalidRecordState,
        QueueError::NoCapacity | QueueError::NoSpace | QueueError::Unreadable => ResponseError::KafkaStorageError,
    }
}

pub(crate) fn delete(error: &DeleteError) -> ResponseError {
    match error {
        DeleteError::Access(e) => access(e),
        DeleteError::Propose(e) => propose(e),
    }
}

pub(crate) fn catalog(error: &CatalogFailure) -> ResponseError {
    match error {
        CatalogFailure::Refused(e) => refused(e),
        CatalogFailure::Range(ProposeError::NotLeader { .. } | ProposeError::Late | ProposeError::Fatal(_)) => {
            ResponseError::NotController
        }
        CatalogFailure::Range(ProposeError::TooLarge(_)) => ResponseError::InvalidRequest,
        CatalogFailure::Range(ProposeError::NoSpace) => ResponseError::KafkaStorageError,
        CatalogFailure::Range(ProposeError::Stalled(_) | ProposeError::Unknown(_)) => ResponseError::RequestTimedOut,
    }
}

fn refused(error: &CatalogError) -> ResponseError {
    match error {
        CatalogError::NameTaken { .. } => ResponseError::TopicAlreadyExists,
        CatalogError::Unknown {
            kind: ObjectKind::Topic,
            ..
        } => ResponseError::UnknownTopicOrPartition,
        CatalogError::Unknown { .. } => ResponseError::InvalidTopicException,
        CatalogError::NotEmpty { .. } | CatalogError::LastOwner { .. } | CatalogError::OutsideScope { .. } => {
            ResponseError::InvalidRequest
        }
        CatalogError::BadName { .. } => ResponseError::InvalidTopicException,
        CatalogError::InvalidPartitions { .. } => ResponseError::InvalidPartitions,
        CatalogError::TooManyTopics { .. } | CatalogError::NoCapacity => ResponseError::PolicyViolation,
        CatalogError::InvalidValue(_) => ResponseError::InvalidConfig,
        // This error can't occur here, because Kafka requests never add or change members of the store.
        CatalogError::NodeTombstoned { .. } => ResponseError::InvalidRequest,
        CatalogError::RequesterChanged => ResponseError::ClusterAuthorizationFailed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use partition_log::Offset;
    use storage::ids::RangeId;

    fn proposals() -> [(ProposeError, i16); 5] {
        let not_leader = ProposeError::NotLeader {
            range: RangeId(1),
            leader: None,
        };
        [
            (not_leader, 6),
            (ProposeError::NoSpace, 56),
            (ProposeError::Stalled(RangeId(1)), 19),
            (ProposeError::Unknown("timed out"), 7),
            (ProposeError::Fatal("a sync failed".into()), 6),
        ]
    }

    #[test]
    fn a_message_shortens_a_huge_name_and_keeps_its_reason() {
        let message = format!("topic {} already exists", "é".repeat(16_000));
        let message = AdminError::new(ResponseError::TopicAlreadyExists, message).message;
        assert!(message.len() <= MAX_MESSAGE_BYTES + 2, "{} bytes", message.len());
        assert!(message.starts_with("topic é") && message.ends_with("é already exists"));
    }

    #[test]
    fn proposals_to_partitions() {
        assert!(!propose(&ProposeError::TooLarge(usize::MAX)).is_retriable());
        for (error, code) in proposals() {
            assert_eq!(propose(&error).code(), code, "{error}");
            assert_eq!(append(&error.clone().into()).code(), code, "{error}");
            assert_eq!(delete(&error.into()).code(), code);
        }
    }

    #[test]
    fn appends() {
        let cases = [
            (AppendError::OutOfOrderSequence { expected: 3, got: 5 }, 45),
            (AppendError::InvalidProducerEpoch { current: 2, got: 1 }, 47),
            (AppendError::DuplicateSequence, 45),
            (AppendError::Gone, 3),
            (AppendError::NotEnoughReplicas, 19),
        ];
        for (error, code) in cases {
            assert_eq!(append(&error).code(), code, "{error}");
        }
    }

    #[test]
    fn unknown_outcomes_never_map_to_unknown_server_error() {
        for (error, _) in proposals() {
            for code in [propose(&error), catalog(&error.clone().into())] {
                assert!(code.code() > 0 && code.is_retriable(), "{error}: {code}");
            }
        }
    }

    #[test]
    fn reads() {
        let range = ReadError::OutOfRange {
            requested: Offset(9),
            log_start: Offset(0),
            log_end: Offset(5),
        };
        let storage = ReadError::Storage {
            file: "f".into(),
            position: 7,
            why: "torn".into(),
        };
        for (error, code) in [
            (AccessError::NotLeader, 6),
            (AccessError::FencedEpoch, 74),
            (AccessError::UnknownEpoch, 75),
            (AccessError::Read(range), 1),
            (AccessError::Read(storage), 56),
        ] {
            assert_eq!(access(&error).code(), code, "{error}");
            assert_eq!(delete(&error.into()).code(), code);
        }
    }

    #[test]
    fn declarations() {
        let name = || "n".to_owned();
        let unknown = |kind| CatalogError::Unknown { kind, name: name() };
        let cases = [
            (
                CatalogError::NameTaken {
                    kind: ObjectKind::Topic,
                    name: name(),
                },
                36,
            ),
            (unknown(ObjectKind::Topic), 3),
            (unknown(ObjectKind::Namespace), 17),
            (unknown(ObjectKind::Database), 17),
            (CatalogError::BadName { name: name() }, 17),
            (
                CatalogError::InvalidPartitions {
                    requested: 0,
                    why: name(),
                },
                37,
            ),
            (CatalogError::InvalidValue(name()), 40),
        ];
        for (error, code) in cases {
            assert_eq!(catalog(&error.clone().into()).code(), code, "{error}");
        }
        assert_eq!(super::name(NameError::Invalid).code(), 17);
        assert_eq!(super::name(NameError::Unknown).code(), 3);
    }
}
