//! The fields of the response to `INFO FOR NODE` that tests read.

use serde::Deserialize;
use serde_json::Value;

/// The store as one node sees it.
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
    /// The most entries that it lacks in a range.
    pub lag: Option<u64>,
    /// Its last report of what it does and uses.
    pub load: Option<Value>,
}

impl NodeInfo {
    pub(crate) fn parse(response: &str) -> Self {
        let response: Value = serde_json::from_str(response).expect("JSON");
        Self::deserialize(&response["results"][0]["value"]).expect("the members")
    }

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
