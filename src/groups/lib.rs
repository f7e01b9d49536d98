//! Consumer groups with the classic or the KIP-848 protocol, and the members of share groups (KIP-932).
//!
//! ```text
//!   handler --> Coordinator --> Group (state machine) --> changed rows --> coordinator range
//!                                                    \--> responses, which wait until the rows are durable
//! ```
//!
//! A group is identified by its group scope (a database, a namespace or the store) and its id. The scope's coordinator
//! range stores the group's members and committed offsets under the reader `kafka:<group>`. After a failover, the next
//! coordinator continues from that state.

mod classic;
mod commits;
mod config;
mod consumer;
pub mod consumer_protocol;
mod coordinator;
mod expiry;
mod group;
mod inherited_sessions;
mod left_behind;
mod list;
mod member;
mod offsets;
mod pages;
mod placement;
mod remote;
mod requests;
mod results;
mod share;
mod storage_waits;
mod takeover;
mod timers;
mod topics;
mod writer;

pub use config::{DEFAULT_OFFSETS_RETENTION_MINUTES, GroupConfig};
pub use consumer::{
    Assignor, ConsumerDescription, ConsumerHeartbeat, DescribedConsumer, HeartbeatResult, NamedPartitions,
    STATIC_LEAVE_EPOCH,
};
pub use coordinator::Coordinator;
pub use list::ListedGroup;
pub use member::{AssignmentProtocol, Client, JoinRequest, LeavingMember, MemberClaim, SyncRequest};
pub use offsets::PartitionCommit;
pub use pages::{GroupPages, GroupSummary, group_scope_of};
pub use placement::{GroupAddress, GroupPlacement, MAX_READER_NAME, group_of_reader, reader_name};
pub use remote::RemoteDeletionUnsupported;
pub use results::{
    DescribedMember, GroupDescription, GroupError, GroupState, GroupType, JoinResult, JoinedMember, SyncResult,
};
pub use share::OffsetReset;
pub use topics::check_pattern;
