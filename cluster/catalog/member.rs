//! Members of the store: the rows that `DEFINE REPLICA` writes, and the commands that change them.

use super::error::CatalogError;
use super::reassignments::ReassignmentChange;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{BrokerId, NodeId, PartitionId, RangeId};
use storage::machine::LogIndex;
use uuid::Uuid;

/// The maximum number of named listeners of a member.
pub const MAX_LISTENERS: usize = 16;

/// The duties of a member. Whatever its roles, every member holds the catalog, and forwards each request to the member
/// that must serve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Roles {
    /// Whether the member holds replicas of data ranges.
    pub serving: bool,
    /// Accepts TessariQL statements that change data. Every member accepts records from Kafka producers. See
    /// [`CatalogState::accepts_writes`](crate::CatalogState::accepts_writes).
    pub writable: bool,
    /// Leads ranges, and is preferred as a voter of the catalog. A member without this role is *drained*.
    pub coordinating: bool,
}

impl Roles {
    /// All roles: the default.
    pub const ALL: Self = Self {
        serving: true,
        writable: true,
        coordinating: true,
    };
    /// No role: the member holds the catalog only.
    pub const NONE: Self = Self {
        serving: false,
        writable: false,
        coordinating: false,
    };

    /// The names of the roles that are set, in the order of the struct's fields.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        [
            (self.serving, "serving"),
            (self.writable, "writable"),
            (self.coordinating, "coordinating"),
        ]
        .into_iter()
        .filter_map(|(has, name)| has.then_some(name))
    }
}

impl Default for Roles {
    fn default() -> Self {
        Self::ALL
    }
}

/// The address that Kafka clients are given for a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KafkaAddress {
    /// The address that the member itself reports (`--kafka-advertise`).
    #[default]
    Reported,
    /// The host and port that were declared with `KAFKA AT`.
    At((String, u16)),
    /// `KAFKA NONE`: the member is left out of Metadata responses.
    Hidden,
}

/// The lifecycle state of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberPhase {
    /// The member is declared, but has no replica of the catalog yet.
    Declared,
    /// The member has a replica of the catalog.
    #[default]
    Joined,
    /// The member was dropped. Its row is removed once its replicas are reassigned.
    Leaving,
}

/// How a member is dropped. A repeated drop can change the mode only to a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DropMode {
    /// The member runs, so the drop needs a successor. The member keeps each vote until the successor has it, unless
    /// it is silent for the time of `REPLACE AFTER`.
    Running,
    /// The member does not respond, and needs no successor. If it returns, it keeps the votes that it still has.
    Unreachable,
    /// The operator accepts that ranges end with fewer replicas.
    Forced,
}

/// What a member must preserve while it gives up its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    pub mode: DropMode,
    /// The roles that the member gets back if the drop is cancelled.
    pub roles: Roles,
    /// The member leaves a data range only if this many replicas remain, or as many as the range's factor.
    pub replicas: usize,
    /// The member leaves the catalog only if this many voters remain. At most three.
    pub catalog_voters: usize,
}

/// The addresses and the rack that a running node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReportedAddresses {
    /// Host and port for Kafka clients: `--kafka-advertise`, else the listening address unless that is a wildcard.
    pub kafka: Option<(String, u16)>,
    /// Host and port of each named Kafka listener, by listener name.
    pub listeners: BTreeMap<String, (String, u16)>,
    /// The address where the node serves TessariQL.
    pub serve: Option<String>,
    /// The value of the node's `--rack` flag.
    pub rack: Option<String>,
}

/// The catalog row of a node that belongs to the store, or is about to join it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The broker id in the Kafka protocol. It is assigned when the row is created, and never reused.
    pub broker: BrokerId,
    /// The id of the member's node. `None` if `DEFINE REPLICA` gave no node id, and the node at the member's address
    /// has not reported its id yet.
    pub node: Option<NodeId>,
    /// Whether the node id in `node` was learned by contacting the member's address, rather than given in `DEFINE
    /// REPLICA`.
    pub was_found: bool,
    /// Whether a forced recovery of the catalog has declared the member's node lost. The member stays in the catalog
    /// until a new node takes it over, or it is dropped.
    pub is_lost: bool,
    /// The peer address that this member had before a forced recovery began a new incarnation. It is remembered so that
    /// the store does not adopt a node of the old incarnation that still runs there. Cleared when the operator declares
    /// the address again, or when the member gets another node.
    pub inherited_at: Option<String>,
    /// The member's name. `None` for the first node of a store, until `DEFINE REPLICA` names it.
    pub name: Option<String>,
    /// The address for other members, `HOST:PORT`.
    pub at: Option<String>,
    /// The address for TessariQL clients, `HOST:PORT`.
    pub clients_at: Option<String>,
    /// The URL for HTTP clients.
    pub http_at: Option<String>,
    /// The address that clients of the default (unnamed) Kafka listener are given for this member.
    pub kafka: KafkaAddress,
    /// The declared addresses of named Kafka listeners, by listener name. At most [`MAX_LISTENERS`].
    pub listeners: BTreeMap<String, KafkaAddress>,
    /// The rack that was declared with `RACK`. See [`Member::rack`].
    pub declared_rack: Option<String>,
    pub roles: Roles,
    /// The number of ranges that the member should lead. `None` means an equal share.
    pub leads: Option<u32>,
    pub phase: MemberPhase,
    /// The addresses that the member's node reports for itself, as opposed to the declared ones.
    pub reported: ReportedAddresses,
    /// The ranges that the member held when it lost its disk, and should get back. A range leaves this set when it is
    /// removed, or goes to another member instead. Empty before store version 2.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_ranges: BTreeSet<RangeId>,
    /// Set if the member was dropped, or has given up the role `serving`, from store version 3 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub departure: Option<Departure>,
}

impl Member {
    /// What messages call the member: its name, or else its peer address. A single node needs neither.
    pub fn label(&self) -> Option<&str> {
        self.name.as_deref().or(self.at.as_deref())
    }

    /// The declared address of a Kafka listener. `None` selects the unnamed listener.
    pub fn declared_kafka(&self, listener: Option<&str>) -> &KafkaAddress {
        match listener {
            None => &self.kafka,
            Some(name) => self.listeners.get(name).unwrap_or(&KafkaAddress::Reported),
        }
    }

    /// The host and port at which the Kafka clients of `listener` reach this member. `None` if the member is hidden
    /// from these clients, or has reported no address.
    pub fn kafka_address(&self, listener: Option<&str>) -> Option<&(String, u16)> {
        match self.declared_kafka(listener) {
            KafkaAddress::Reported => match listener {
                None => self.reported.kafka.as_ref(),
                Some(name) => self.reported.listeners.get(name),
            },
            KafkaAddress::At(address) => Some(address),
            KafkaAddress::Hidden => None,
        }
    }

    /// The member's rack or zone. A declared rack overrides the rack that the node reports. Members of a rack may fail
    /// together.
    pub fn rack(&self) -> Option<&str> {
        self.declared_rack.as_deref().or(self.reported.rack.as_deref())
    }

    /// Whether the member may hold data ranges: it has joined, has the `serving` role, and is not leaving.
    pub fn holds_data(&self) -> bool {
        self.phase == MemberPhase::Joined && self.roles.serving && self.node.is_some()
    }

    /// Whether the member should lead ranges.
    pub fn coordinates(&self) -> bool {
        self.phase != MemberPhase::Leaving && self.roles.coordinating && self.node.is_some()
    }
}

/// Checks the name of a rack.
///
/// # Errors
/// The name is empty, is longer than 255 bytes, or has a control character.
pub fn check_rack(rack: &str) -> Result<(), CatalogError> {
    if !(1..=255).contains(&rack.len()) || rack.contains(char::is_control) {
        let why = "a rack name must have 1 to 255 bytes, and no control characters";
        return Err(CatalogError::InvalidValue(why.into()));
    }
    Ok(())
}

/// The contents of `DEFINE REPLICA`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberSpec {
    pub name: String,
    /// Peer address, `HOST:PORT`.
    pub at: String,
    /// See [`Member::clients_at`].
    pub clients_at: Option<String>,
    /// See [`Member::http_at`].
    pub http_at: Option<String>,
    /// The Kafka address, `HOST:PORT`. `None` means the address that the node reports.
    pub kafka_at: Option<String>,
    /// Whether the member is hidden from Kafka clients.
    pub hidden: bool,
    /// The addresses of named listeners. `None` hides the member from that listener's clients.
    pub listeners: BTreeMap<String, Option<String>>,
    /// The id of the member's node. If `None`, the id is learned by contacting the member's peer address.
    pub node: Option<NodeId>,
    /// The member's roles. `None` means all roles.
    pub roles: Option<Roles>,
    /// The member's rack. `None` means the rack that the node reports.
    pub rack: Option<String>,
}

/// One change of a member's row. `None` removes an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberChange {
    At(String),
    ClientsAt(Option<String>),
    HttpAt(Option<String>),
    KafkaAt(Option<String>),
    /// Sets the Kafka address of the named listener. `None` hides the member from that listener's clients.
    ListenerAt(String, Option<String>),
    Roles(Roles),
    Leads(Option<u32>),
    Rack(Option<String>),
}

/// A change of members, of the placement of ranges, or of the store version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", content = "with", rename_all = "snake_case", deny_unknown_fields)]
pub enum MemberCommand {
    /// Adds a member to the catalog. The first node of a store already has a member row without a name. For that node,
    /// the command fills in the existing row.
    Define {
        spec: MemberSpec,
        /// If a member with this name exists already, succeed without changing it.
        if_not_exists: bool,
    },
    /// Changes a member's row.
    Alter { name: String, change: MemberChange },
    /// Drops a member, and bans its node. The member's catalog row is removed once the node holds no data.
    Drop { name: String },
    /// Like `Drop`, but `mode` says whether the member needs a successor. Needs store version 3.
    Decommission { name: String, mode: DropMode },
    /// Makes a leaving member a full member again, and lifts the ban of its node. Needs store version 3.
    CancelDrop { name: String },
    /// Like `NodeRoles`, but refused unless other members can take the node's replicas. Needs store version 3.
    StopServing { node: NodeId, roles: Roles },
    /// Sets the roles of a node.
    NodeRoles { node: NodeId, roles: Roles },
    /// Stores the addresses that a node reports about itself.
    ReportAddresses { node: NodeId, addresses: ReportedAddresses },
    /// Sets the peer address of the store's first node, unless it has one. The member keeps having no name, so that
    /// `Define` can still declare it. Needs store version 2.
    RecordPeerAddress { node: NodeId, at: String },
    /// Records in the catalog that `node`, which was found at a member's address, now serves as that member.
    Bind { broker: BrokerId, node: NodeId },
    /// Detaches a member from its node, whose disk was lost. That node id is banned for ever, and the member waits for
    /// a new node to appear at the same address.
    Unbind {
        broker: BrokerId,
        /// The member's current node, whose disk was lost.
        node: NodeId,
    },
    /// Marks the nodes that did not survive a forced recovery of the catalog as lost, and bans them from the store.
    /// Their member rows stay in the catalog.
    DeclareLost { nodes: Vec<NodeId> },
    /// Begins a new [incarnation](super::CatalogState::incarnation) of the store. Clears the members' Kafka addresses,
    /// because nodes of the old incarnation may still serve clients at those addresses. From store version 2 on, also
    /// skips the topic ids that the old incarnation may have given out.
    BeginIncarnation { id: Uuid },
    /// Marks a node that now holds the catalog as joined.
    Joined { node: NodeId },
    /// Removes a dropped node from the catalog's list of members, once the node holds no more data.
    Left { node: NodeId },
    /// Sets the voters and the preferred leader of a range.
    Place {
        range: RangeId,
        voters: Vec<NodeId>,
        leader: Option<NodeId>,
    },
    /// Sets a range's [former voters](super::RangeRow::former_voters), unless its voters have changed since the catalog
    /// version `placed_at`. Needs store version 3.
    RecordReplicas {
        range: RangeId,
        placed_at: u64,
        former_voters: BTreeSet<NodeId>,
    },
    /// Marks a range as [lost](super::RangeRow::lost).
    MarkLost { range: RangeId },
    /// Gives up a range's records and committed offsets. Its partitions continue empty in a new range, whose terms
    /// exceed `min_term`. Needs store version 3.
    GiveUpRange { range: RangeId, min_term: u64 },
    /// After a forced recovery, assigns partitions to the range that has their records, as `node` has found. Needs
    /// store version 3.
    Claim {
        range: RangeId,
        node: NodeId,
        partitions: Vec<PartitionId>,
    },
    /// Sets the [split index](super::RangeRow::split_index) of a range whose log a forced recovery has cut. Needs store
    /// version 3.
    ResetSplitIndex { range: RangeId, index: LogIndex },
    /// Skips the ids that the store may have issued before its catalog lost entries. Needs store version 3.
    SkipIds,
    /// Removes a range that has permanently lost its quorum. The range must have no partitions and coordinate no
    /// groups.
    RemoveRange { range: RangeId },
    /// Removes an empty range that its range pool no longer needs, and remembers its last Raft `term`. A dropped topic
    /// of this range may later be recreated on another range. That range must then start above `term`, so that clients
    /// never see the leader epoch fall.
    RetireRange { range: RangeId, term: u64 },
    /// Starts to split a range: creates the child range, and chooses which partitions move to it. `partitions` is the
    /// number of partitions to move. `voters` must be the parent's current voters. Both ranges keep these voters until
    /// the split is complete.
    BeginSplit {
        range: RangeId,
        voters: Vec<NodeId>,
        partitions: u32,
    },
    /// Completes a split: the partitions that `BeginSplit` chose now belong to the child. `index` is the position of
    /// the split in the parent's Raft log: see [`RangeRow::split_index`](super::RangeRow::split_index).
    FinishSplit {
        range: RangeId,
        child: RangeId,
        index: LogIndex,
    },
    /// Changes a setting of reassignments.
    #[serde(rename = "alter_moves")]
    AlterReassignments(ReassignmentChange),
    /// Sets whether the store version is held. A held version does not rise, so that an upgrade can still be rolled
    /// back.
    HoldVersion { is_held: bool },
    /// Raises the store version, unless it is higher already.
    RaiseVersion {
        to: u32,
        /// The nodes that support the new store version. The list must include all members except those that are
        /// leaving, or the command is refused.
        members: Vec<NodeId>,
    },
}
