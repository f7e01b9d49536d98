//! Consumer groups.
//!
//! ```text
//!   handler --> Coordinator --> Group (state machine) --> effects --> responses, timers, the stored generation
//! ```
//!
//! Membership is kept in memory; after a restart, members rejoin. Committed offsets and the group's generation must
//! survive. The coordinator range of the group's namespace stores them under the reader `kafka:<group>`.

mod answer;
mod commits;
mod config;
mod coordinator;
mod expiry;
mod group;
mod join;
mod member;
mod offsets;
mod pages;
mod placement;
mod rebalance;
mod remote;
mod requests;
pub mod subscription;
mod sync;
mod timers;

pub use answer::{DescribedMember, GroupDescription, GroupError, GroupState, JoinAnswer, JoinedMember, SyncAnswer};
pub use config::GroupConfig;
pub use coordinator::Coordinator;
pub use member::{AssignmentProtocol, JoinRequest, LeavingMember, MemberClaim, SyncRequest};
pub use offsets::{GroupTopics, ListedGroup, PartitionCommit};
pub use pages::{GroupPages, GroupSummary};
pub use placement::{GroupAddress, MAX_READER_NAME, TopicEffect, group_of_reader, reader_name};
