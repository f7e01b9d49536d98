//! The requests that members send each other for the backup, each with the type of its response.

use crate::generated::backup_request::Kind;
use crate::generated::{
    CloseRequest, CloseResponse, PartitionAddress, ReaderList, ReaderQuery, RepairRequest, RewriteRequest, RunQuery,
    StartList, StartsRequest, StatusQuery, UploadRequest, Uploaded,
};
pub(crate) use crate::generated::{DiskSpace, SaveRequest, SpaceQuery};
use crate::status::Status;
use bytes::Bytes;
use cluster::catalog::Topic;
use prost::Message;
use storage::ids::PartitionId;

/// A request to a member.
pub(crate) trait Call: Send {
    type Response: Message + Default;

    fn into_kind(self) -> Kind;

    fn respond(response: Self::Response) -> Bytes {
        response.encode_to_vec().into()
    }
}

macro_rules! calls {
    ($($kind:ident($request:ty) -> $response:ty;)*) => {$(
        impl Call for $request {
            type Response = $response;

            fn into_kind(self) -> Kind {
                Kind::$kind(self)
            }
        }
    )*};
}

calls! {
    Starts(StartsRequest) -> StartList;
    Readers(ReaderQuery) -> ReaderList;
    Upload(UploadRequest) -> Uploaded;
    Rewrite(RewriteRequest) -> Uploaded;
    Run(RunQuery) -> Bytes;
    Close(CloseRequest) -> CloseResponse;
    // The response is the time of the new restore point.
    Save(SaveRequest) -> i64;
    Status(StatusQuery) -> Status;
    Repair(RepairRequest) -> ();
    Space(SpaceQuery) -> DiskSpace;
}

impl PartitionAddress {
    pub fn all_of(topic: &Topic) -> impl Iterator<Item = Self> {
        (0..).zip(&topic.partitions).map(|(index, range)| Self {
            topic: topic.id.0,
            index,
            range: range.0,
        })
    }

    pub fn id(self) -> PartitionId {
        PartitionId::new(self.topic, self.index)
    }
}
