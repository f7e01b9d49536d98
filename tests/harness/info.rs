//! The fields that tests read from the responses to `INFO`. [`crate::http::Api::value`] returns these types.

use serde::Deserialize;
use serde_json::Value;

/// `INFO FOR NODE`: the store as one node sees it.
#[derive(Debug, Deserialize)]
pub struct NodeInfo {
    /// By broker id.
    pub members: Vec<MemberInfo>,
    /// The running reassignments, if the store has several members.
    pub moves: Option<Value>,
}

/// One member.
#[derive(Debug, Deserialize)]
pub struct MemberInfo {
    /// Such as `voting`.
    pub state: String,
    /// Whether it responds, if the store has several members.
    pub alive: Option<bool>,
    /// The number of ranges that it leads.
    pub leading: Option<u64>,
    /// The most entries that it lacks in a range.
    pub lag: Option<u64>,
    /// Its last report of what it does and uses.
    pub load: Option<Value>,
}

impl NodeInfo {
    /// The number of members that vote wherever they should.
    pub fn voting(&self) -> usize {
        self.members.iter().filter(|member| member.state == "voting").count()
    }

    /// Whether a range is being reassigned.
    pub fn has_moves(&self) -> bool {
        self.moves.as_ref().is_some_and(|moves| moves["ranges"] != 0)
    }

    /// Whether all members have all entries.
    pub fn has_no_lag(&self) -> bool {
        self.members.iter().all(|member| member.lag == Some(0))
    }
}

/// `INFO FOR TOPIC`.
#[derive(Debug, Deserialize)]
pub struct TopicInfo {
    /// By index.
    #[serde(rename = "each")]
    pub partitions: Vec<PartitionInfo>,
}

/// One partition.
#[derive(Debug, Deserialize)]
pub struct PartitionInfo {
    /// The node id of its leader. A store without declared members names none.
    pub leader: Option<String>,
    /// The names of the members that have its records.
    #[serde(default)]
    pub in_sync: Vec<String>,
}

impl TopicInfo {
    /// The number of the member that leads each partition, as in [`crate::launch::node_id`]. `None` while a partition
    /// has no leader.
    pub fn leaders(&self) -> Option<Vec<usize>> {
        let leader = |partition: &PartitionInfo| partition.leader.as_deref().and_then(crate::launch::node_number);
        self.partitions.iter().map(leader).collect()
    }

    /// Whether each partition has a leader.
    pub fn is_led(&self) -> bool {
        self.partitions.iter().all(|partition| partition.leader.is_some())
    }

    /// Whether the member with this number leads a partition.
    pub fn is_led_by(&self, number: usize) -> bool {
        let id = Some(crate::launch::node_id(number));
        self.partitions.iter().any(|partition| partition.leader == id)
    }
}

/// `INFO FOR HEALTH`.
#[derive(Debug, Deserialize)]
pub struct Health {
    /// Such as `ok` or `degraded`.
    pub state: String,
    /// The most severe first.
    pub problems: Vec<Problem>,
}

/// One problem of a store.
#[derive(Debug, Deserialize)]
pub struct Problem {
    /// Its description.
    pub what: String,
    /// What the operator should do.
    pub advice: String,
}
