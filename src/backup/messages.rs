//! The requests of the backup between members, and their answers.

use crate::manifest::{BatchStamp, ManifestId, ObjectId, PartitionUpdate, SavedReader};
use bytes::Bytes;
use storage::ids::PartitionId;

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum BackupRequest {
    /// To the leader of partitions. Answer: [`Uploaded`].
    #[prost(message, tag = "1")]
    Upload(UploadRequest),
    /// To the leader of a coordinator range. Answer: [`ReaderList`].
    #[prost(message, tag = "2")]
    Readers(ReaderQuery),
    /// To the archiver. Answer: the time of a new point.
    #[prost(message, tag = "3")]
    Save(SaveRequest),
    /// To the archiver. Answer: its [`Status`](crate::Status).
    #[prost(message, tag = "4")]
    Status(StatusQuery),
    /// To the archiver. The answer is empty.
    #[prost(message, tag = "5")]
    Repair(RepairRequest),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RequestEnvelope {
    #[prost(oneof = "BackupRequest", tags = "1, 2, 3, 4, 5")]
    pub request: Option<BackupRequest>,
}

/// Its encoding is never empty.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct BackupAnswer {
    /// Unset after an error.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub result: Option<Bytes>,
    #[prost(string, tag = "2")]
    pub error: String,
    #[prost(bool, tag = "3")]
    pub is_retriable: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct UploadRequest {
    /// A member that does not see it has another bucket.
    #[prost(message, required, tag = "1")]
    pub confirmed: ManifestId,
    #[prost(message, repeated, tag = "2")]
    pub tasks: Vec<UploadTask>,
    /// Whether a log that does not continue its runs replaces them.
    #[prost(bool, tag = "3")]
    pub overwrites: bool,
}

/// A partition, and what the bucket has of it.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct UploadTask {
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    #[prost(uint32, tag = "2")]
    pub index: u32,
    #[prost(uint32, tag = "3")]
    pub range: u32,
    #[prost(sint64, tag = "4")]
    pub start: i64,
    #[prost(sint64, tag = "5")]
    pub end: i64,
    /// Of the batch before `end`.
    #[prost(message, optional, tag = "6")]
    pub last: Option<BatchStamp>,
    /// Unset: upload what is new.
    #[prost(message, optional, tag = "7")]
    pub rewrite: Option<Rewrite>,
}

impl UploadTask {
    pub fn partition(&self) -> PartitionId {
        PartitionId::new(self.topic, self.index)
    }
}

/// Offsets to upload again.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Rewrite {
    #[prost(sint64, tag = "1")]
    pub from: i64,
    #[prost(sint64, tag = "2")]
    pub to: i64,
    /// Of the new runs.
    #[prost(uint32, tag = "3")]
    pub level: u32,
    /// If set: upload the whole partition instead, but only if its log has fewer bytes than this.
    #[prost(uint64, optional, tag = "4")]
    pub whole_below: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Uploaded {
    /// Of the partitions that have changed.
    #[prost(message, repeated, tag = "1")]
    pub updates: Vec<PartitionUpdate>,
    /// The highest of the ranges.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Why some task is not done.
    #[prost(string, optional, tag = "3")]
    pub problem: Option<String>,
    /// A partition whose log does not continue its runs.
    #[prost(string, optional, tag = "4")]
    pub diverged: Option<String>,
}

/// See [`broker::LedRange::changed_readers`].
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct ReaderQuery {
    #[prost(uint32, tag = "1")]
    pub range: u32,
    #[prost(uint64, tag = "2")]
    pub since: u64,
    #[prost(uint64, tag = "3")]
    pub token: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ReaderList {
    #[prost(bool, tag = "1")]
    pub is_all: bool,
    #[prost(message, repeated, tag = "2")]
    pub readers: Vec<SavedReader>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct SaveRequest {
    /// Such a request needs no manifest if nothing has changed.
    #[prost(bool, tag = "1")]
    pub is_for_drop: bool,
    #[prost(bool, tag = "2")]
    pub overwrites: bool,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct StatusQuery {
    /// Whether the answer lists the topics.
    #[prost(bool, tag = "1")]
    pub has_topics: bool,
}

/// Asks for a full manifest, and to upload the runs of these objects again.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RepairRequest {
    #[prost(message, repeated, tag = "1")]
    pub objects: Vec<ObjectId>,
}
