//! Chaos tests: a cluster of real processes under load and faults.
//!
//! ```text
//!   run --> members (processes, namespaces, disks, clocks) <-- faults, drawn from a seed
//!       --> work (producers, a group, pollers of each member) --> history --> check (pure)
//! ```
//!
//! The available faults depend on the machine. kill -9 and SIGSTOP work everywhere. As root, there are also network
//! cuts (in one or both directions), slow networks (`ip netns`, `tc tbf`; packet loss and delays would need `netem` in
//! the kernel), full disks (tmpfs) and clock jumps (libfaketime, `apt-get install libfaketime`).
//!
//! Every wait has a deadline, so a run always ends.

mod check;
mod client;
mod faults;
mod history;
mod member;
mod net;
mod run;
mod table;
mod work;

// Links the patch without which a consumer can deadlock in a failover.
use librdkafka as _;

pub use check::{HistoryViolation, check};
pub use faults::{Fault, Schedule, Step, Tools};
pub use history::{Event, Recorder};
pub use net::possible as namespaces_are_possible;
pub use run::{Outcome, Plan, judge, run};
pub use table::Table;

use std::path::PathBuf;

/// The library that gives members wrong clocks, if Debian's package of it is installed.
pub fn faketime() -> Option<PathBuf> {
    let library = PathBuf::from(format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
        std::env::consts::ARCH
    ));
    library.exists().then_some(library)
}
