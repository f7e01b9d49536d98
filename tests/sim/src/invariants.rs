//! What must hold, one file each. Each is shown to fail by a bug that is put in on purpose (`planted`).

pub mod acknowledged;
mod catalog;
mod committed_offsets;
pub mod compaction;
pub mod factor;
pub mod fetches;
pub mod growth;
pub mod hiccups;
mod identity;
mod ids;
mod leaders;
pub mod ledger;
mod liveness;
mod majority;
mod offsets;
mod owners;
pub mod pauses;
mod promises;
pub mod queues;
pub mod registers;
mod replicas;
pub mod restores;
pub mod scrubbed;
pub mod stores;
pub mod survival;
mod tombstones;
pub mod watermarks;

pub use liveness::{FORMING, HEALING, NAME as LIVENESS};

use crate::client::coverage::Coverage;
use crate::history::Violation;

/// All of them.
#[derive(Default)]
pub struct Invariants {
    pub acknowledged: acknowledged::Acknowledged,
    pub catalog: catalog::Catalogs,
    pub coverage: Coverage,
    pub factor: factor::Factor,
    pub identity: identity::Identity,
    pub ids: ids::Ids,
    pub leaders: leaders::Leaders,
    pub ledger: ledger::Ledger,
    pub majority: majority::Majority,
    pub offsets: offsets::Offsets,
    pub owners: owners::Owners,
    pub pauses: pauses::Pauses,
    pub committed_offsets: committed_offsets::CommittedOffsets,
    pub promises: promises::Promises,
    pub queues: queues::Queues,
    pub replicas: replicas::Replicas,
    pub survival: survival::Survival,
    pub tombstones: tombstones::Tombstones,
    pub watermarks: watermarks::Watermarks,
}

impl Invariants {
    /// All members are stopped, and will continue from a catalog that may be older than the one that they showed.
    pub fn rewind_catalog(&mut self) {
        self.catalog = catalog::Catalogs::default();
        self.ids.rewind();
    }
}

type Checked = Result<(), Violation>;

/// `Err` where the condition does not hold.
fn check(invariant: &'static str, holds: bool, what: impl FnOnce() -> String) -> Checked {
    if !holds {
        return Err(Violation {
            invariant,
            what: what(),
        });
    }
    Ok(())
}
