//! Raft for the node's ranges: openraft on top of the shared write-ahead log.
//!
//! ```text
//!   Range::submit --> openraft core --> store (wal::GroupLog) --> wal writer, fdatasync
//!                         ^                                        |
//!                         +------------- durable ------------------+
//!                         |--> net --> the range's other members (`peer`)
//!                         +--> state machine (Machine::apply, in log order) --> result
//!
//!   every `checkpoint_bytes` or 30 s: Machine::checkpoint --> job on a blocking thread --> purge --> segments are reused
//! ```
//!
//! [`RangeHost`] opens the log and starts ranges. [`Range`] is the handle of one range: it submits commands and
//! publishes the range's leadership. openraft's types stay inside this module.

mod change;
mod checkpoint;
mod commits;
mod config;
mod disk;
mod divergence;
mod election_reasons;
mod headroom;
mod heartbeats;
mod host;
mod leadership;
mod linger;
mod net;
mod prefetch;
mod proposer;
mod range;
mod split;
mod state_machine;
mod store;
mod succession;
mod synthetic;
#[cfg(test)]
pub(crate) mod tests;
mod unsafe_recovery;
mod vote_requests;

pub use change::{ChangeError, MemberProgress, RangeProgress};
pub(crate) use change::{NEAR_BYTES, NEAR_ENTRIES};
pub use config::HostConfig;
pub use disk::DiskState;
pub use divergence::Diverged;
pub use host::{HostError, RangeHost, Start};
pub use linger::LingerConfig;
pub use net::MAX_SNAPSHOT;
pub use range::{Applied, Leadership, MAX_COMMAND, ProposeError, Range};
pub use split::child_marker;
pub use state_machine::StateDigest;
pub(crate) use state_machine::marker_index;
pub(crate) use unsafe_recovery::voting_replicas;
pub use unsafe_recovery::{LastEntries, SurvivingReplica, last_entries};

use bytes::Bytes;
use openraft::impls::{BoxedErrorSource, InlineBatch, leader_id_std};
use openraft::vote::RaftLeaderId;
use openraft::{EmptyNode, OptionalSend, RaftTypeConfig, TokioRuntime};
use storage::ids::NodeId;
use storage::machine::Payload;
use storage::wal;

/// The openraft configuration. A term has at most one leader, so (range, term) identifies one leader for ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Types;

impl RaftTypeConfig for Types {
    type D = Payload;
    type R = Bytes;
    type NodeId = NodeId;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, NodeId>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<NodeId, EmptyNode>;
    type MembershipEdit = openraft::ChangeMembers<NodeId, EmptyNode>;
    type Payload = openraft::EntryPayload<Payload, Self::Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = TokioRuntime;
    type Responder<T>
        = proposer::EntryCallback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

type Raft = openraft::Raft<Types, state_machine::StateMachine>;
type LogId = openraft::alias::LogIdOf<Types>;
type Vote = openraft::alias::VoteOf<Types>;
type Entry = openraft::alias::EntryOf<Types>;
type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;

fn vote(term: u64, node: NodeId, committed: bool) -> Vote {
    if committed {
        Vote::new_committed(term, node)
    } else {
        Vote::new(term, node)
    }
}

fn from_raft(id: LogId) -> wal::LogId {
    wal::LogId {
        term: id.leader_id.term,
        index: id.index,
    }
}

fn to_raft(id: wal::LogId) -> LogId {
    LogId::new_term_index(id.term, id.index)
}
