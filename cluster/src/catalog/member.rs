//! Members of the store: the rows that `DEFINE REPLICA` writes, and the commands that change them.

use super::error::CatalogError;
use super::reassignments::ReassignmentChange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use storage::ids::{BrokerId, NodeId, RangeId};
use storage::machine::LogIndex;
use uuid::Uuid;

/// Most named listeners of a member.
pub const MAX_LISTENERS: usize = 16;

/// The duties of a member. Every member holds the catalog and forwards any request to the member that must answer it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Roles {
    /// Holds replicas of data ranges.
    pub serving: bool,
    /// Accepts TessariQL statements that change data. Every member accepts records from Kafka producers.
    pub writable: bool,
    /// Votes on the catalog, and leads ranges.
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

    /// The names of the roles, in order of declaration.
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
    /// `KAFKA AT`: host and port.
    At((String, u16)),
    /// `KAFKA NONE`: the member is left out of Metadata responses.
    Hidden,
}

/// The lifecycle state of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberPhase {
    /// Declared, without the catalog yet.
    Declared,
    /// Holds the catalog.
    #[default]
    Joined,
    /// Dropped: its replicas are being moved away, then the row is removed.
    Leaving,
}

/// Where a running node is, as it reports itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReportedAddresses {
    /// Host and port for Kafka clients: `--kafka-advertise`, else the listening address unless that is a wildcard.
    pub kafka: Option<(String, u16)>,
    /// The same for its named listeners.
    pub listeners: BTreeMap<String, (String, u16)>,
    /// The address where it serves TessariQL.
    pub serve: Option<String>,
    /// `--rack`.
    pub rack: Option<String>,
}

/// A node that belongs to the store, or is about to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its broker id in the Kafka protocol. Assigned with the row and never reused.
    pub broker: BrokerId,
    /// Its node id. `None` if the row does not name one and the node at `at` has not reported it yet.
    pub node: Option<NodeId>,
    /// Whether that node was found at the row's address, rather than named by a statement.
    pub was_found: bool,
    /// Whether a forced recovery has declared its node lost. The row waits for a new node, or to be dropped.
    pub is_lost: bool,
    /// The peer address that it had in the store's previous incarnation, which may still run there. Removed when the
    /// operator declares that address again, or when the row gets another node.
    pub inherited_at: Option<String>,
    /// The row's name; `None` for the first node of a store before a row names it.
    pub name: Option<String>,
    /// Its peer address, `HOST:PORT`.
    pub at: Option<String>,
    /// Its address for clients of TessariQL, `HOST:PORT`.
    pub clients_at: Option<String>,
    /// Its URL for HTTP clients.
    pub http_at: Option<String>,
    /// Its address for Kafka clients.
    pub kafka: KafkaAddress,
    /// The same for named listeners, as far as it is declared. At most [`MAX_LISTENERS`].
    pub listeners: BTreeMap<String, KafkaAddress>,
    /// `RACK`. See [`Member::rack`].
    pub declared_rack: Option<String>,
    /// Its roles.
    pub roles: Roles,
    /// Number of ranges it should lead; `None`: an equal share.
    pub leads: Option<u32>,
    /// Its lifecycle state.
    pub phase: MemberPhase,
    /// The addresses that the node reports.
    pub reported: ReportedAddresses,
}

impl Member {
    /// What the row declares for a Kafka listener; `None` is the unnamed one.
    pub fn declared_kafka(&self, listener: Option<&str>) -> &KafkaAddress {
        match listener {
            None => &self.kafka,
            Some(name) => self.listeners.get(name).unwrap_or(&KafkaAddress::Reported),
        }
    }

    /// Host and port for the Kafka clients of a listener, if there is one.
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

    /// Its rack or zone: the declared one, else the one that the node reports. Members of a rack may fail together.
    pub fn rack(&self) -> Option<&str> {
        self.declared_rack.as_deref().or(self.reported.rack.as_deref())
    }

    /// Whether it may hold data ranges: it has joined, serves, and is not leaving.
    pub fn holds_data(&self) -> bool {
        self.phase == MemberPhase::Joined && self.roles.serving && self.node.is_some()
    }

    /// Whether it may lead ranges and vote on the catalog.
    pub fn coordinates(&self) -> bool {
        self.phase != MemberPhase::Leaving && self.roles.coordinating && self.node.is_some()
    }
}

/// Checks the name of a rack.
///
/// # Errors
/// It is empty, longer than 255 bytes, or has a control character.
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
    /// The row's name.
    pub name: String,
    /// Peer address, `HOST:PORT`.
    pub at: String,
    /// See [`Member::clients_at`].
    pub clients_at: Option<String>,
    /// See [`Member::http_at`].
    pub http_at: Option<String>,
    /// Kafka address, `HOST:PORT`. Without it, the address that the node reports.
    pub kafka_at: Option<String>,
    /// Whether the member is hidden from Kafka clients.
    pub hidden: bool,
    /// The addresses of named listeners. `None` hides the member from that listener's clients.
    pub listeners: BTreeMap<String, Option<String>>,
    /// The node id. Without it, the node found at `at`.
    pub node: Option<NodeId>,
    /// Its roles. Without them, all.
    pub roles: Option<Roles>,
    /// Its rack. Without it, the rack that the node reports.
    pub rack: Option<String>,
}

/// One change of a replica row. `None` removes an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum MemberChange {
    At(String),
    ClientsAt(Option<String>),
    HttpAt(Option<String>),
    KafkaAt(Option<String>),
    /// The same for the listener with this name.
    ListenerAt(String, Option<String>),
    Roles(Roles),
    Leads(Option<u32>),
    /// Its rack.
    Rack(Option<String>),
}

/// A change of members, of the placement of ranges, or of the store version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", content = "with", rename_all = "snake_case", deny_unknown_fields)]
#[allow(missing_docs)]
pub enum MemberCommand {
    /// Creates a row, or completes the row of a known node.
    Define {
        spec: MemberSpec,
        /// Accept an existing one without changing it.
        if_not_exists: bool,
    },
    /// Changes a row.
    Alter { name: String, change: MemberChange },
    /// Bans the row's node for ever. The row is removed once the node holds no data.
    Drop { name: String },
    /// Sets the roles of a node.
    NodeRoles { node: NodeId, roles: Roles },
    /// Stores the addresses that a node reports about itself.
    ReportAddresses { node: NodeId, addresses: ReportedAddresses },
    /// Binds a row to the node found at its address.
    Bind { broker: BrokerId, node: NodeId },
    /// Unbinds a row from its node, which lost its disk. The node is banned for ever, and the row waits for the new
    /// node at its address.
    Unbind {
        broker: BrokerId,
        /// The node that the row names.
        node: NodeId,
    },
    /// Bans nodes that a forced recovery continues without. Their rows stay.
    DeclareLost { nodes: Vec<NodeId> },
    /// Begins a new [incarnation](super::CatalogState::incarnation). Forgets all Kafka addresses, because the old
    /// incarnation may still serve there.
    BeginIncarnation { id: Uuid },
    /// Marks a node that now holds the catalog as joined.
    Joined { node: NodeId },
    /// Removes the row of a dropped node that holds no data any more.
    Left { node: NodeId },
    /// Sets the voters and the preferred leader of a range.
    Place {
        range: RangeId,
        voters: Vec<NodeId>,
        leader: Option<NodeId>,
    },
    /// Marks a range as lost: all its voters were dropped.
    MarkLost { range: RangeId },
    /// Removes a range that holds nothing, and that has lost its majority for good.
    RemoveRange { range: RangeId },
    /// Removes a range that holds nothing, and that the pool does not need. `term`: its last one.
    RetireRange { range: RangeId, term: u64 },
    /// Creates a child of a range, and chooses so many partitions for it. Until the split is complete, both keep these
    /// voters, which must be those of the range.
    BeginSplit {
        range: RangeId,
        voters: Vec<NodeId>,
        partitions: u32,
    },
    /// Gives the partitions to the child. `index`: see [`RangeRow::split_index`](super::RangeRow::split_index).
    FinishSplit {
        range: RangeId,
        child: RangeId,
        index: LogIndex,
    },
    /// Changes a setting of reassignments.
    #[serde(rename = "alter_moves")]
    AlterReassignments(ReassignmentChange),
    /// Keeps the store version as it is, or lets it rise again.
    HoldVersion { is_held: bool },
    /// Raises the store version, unless it is higher already.
    RaiseVersion {
        to: u32,
        /// The nodes that support it. The command is refused if the store has another member that is not leaving.
        members: Vec<NodeId>,
    },
}
