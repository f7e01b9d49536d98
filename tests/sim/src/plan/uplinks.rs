//! Plans in which members can send less than the load needs, and receive at full speed.

use super::timing::{DEFAULT_LEASE, SHORT_LEASE};
use super::{Plan, hiccups, pick};
use rand::RngExt;
use rand::rngs::StdRng;

/// Which members send slowly, and where the load is.
#[derive(Clone, Copy, Debug)]
pub struct SlowUplinks {
    /// Whether all members send slowly. Otherwise only the leader of partition 0 does.
    pub is_everywhere: bool,
    /// Whether all partitions have load. Otherwise only partition 0 has.
    pub loads_all: bool,
}

pub(super) fn draw(r: &mut StdRng, plan: Plan) -> Plan {
    let is_everywhere = r.random_bool(0.25);
    // If all links are overloaded, the short lease expires, and that does cause elections.
    let lease = if is_everywhere {
        DEFAULT_LEASE
    } else {
        *pick(r, &[SHORT_LEASE, DEFAULT_LEASE])
    };
    Plan {
        slow_uplinks: Some(SlowUplinks {
            is_everywhere,
            loads_all: r.random_bool(0.3),
        }),
        leases: vec![lease; plan.nodes],
        hiccups: None,
        pause: 1_000,
        checkpoint_bytes: 4 << 20,
        keep_bytes: 64 << 20,
        ..hiccups::draw(r, plan)
    }
}
