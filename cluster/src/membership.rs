//! The members of the store, the replicas that each member should hold, and the control loop that reaches this
//! placement.
//!
//! ```text
//!   TessariQL --> catalog rows (members, ranges)          the desired state; every member has it
//!                     |            ^
//!                     |            | Place, Bind, Joined, Left      controller, placement: on the catalog's leader
//!                     v            |
//!   each range's leader: steps     +-- reports: the status that each member reports, of itself and the ranges it leads
//!   (learner, voter, leader transfer), one change at a time
//! ```
//!
//! * [`Membership`]: the control loop, and the overview for operators.
//! * [`Identity`]: what peers know of this node, and the addresses of the other members.
//! * `placement`: the desired voters and leader of each range.
//! * `redundancy`: whether a replica may be given up.
//! * `fault_tolerance`: what one more failure would stop.
//! * `in_sync`: whether this member has caught up, so that a rolling restart may stop the next member.

mod adoption;
mod awaited;
mod cadence;
mod changes;
mod commits;
mod congestion;
mod connectivity;
mod controller;
mod departures;
mod discovery;
mod disks;
mod fault_tolerance;
mod gossip;
mod hold_down;
mod holders;
mod identity;
mod in_sync;
mod leader;
mod listen;
mod missing_data;
mod overview;
mod own_address;
mod placement;
mod progress;
mod proposals;
mod redundancy;
mod run;
mod service;
mod slow_link;
mod status;
mod steps;

pub use departures::{check_roles, drop_command};
pub use discovery::address_command;
pub use fault_tolerance::ranges_at_risk;
pub use identity::{Addresses, Identity, has_declarations};
pub use in_sync::NotInSync;
pub use missing_data::recovery_advice;
pub use overview::{MemberState, Overview};
pub use placement::SpaceShortfall;
pub use run::{LoadSource, Membership, MembershipTasks, StoreHandles};
