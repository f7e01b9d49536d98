//! Plans in which a store ages without faults.

use super::backups::BackupPlan;
use super::timing::DEFAULT_LEASE;
use super::{Access, Plan};

/// Seeds from this one on have such a plan.
pub const FIRST_SEED: u64 = 2_000_000;

pub(super) fn of(plan: Plan) -> Plan {
    Plan {
        ages: true,
        backup: BackupPlan::default(),
        access: Access::Direct,
        leases: vec![DEFAULT_LEASE; plan.nodes],
        checkpoint: 1_000,
        slow_sync: plan.slow_sync.min(2),
        links: None,
        grows: false,
        is_pair: false,
        ..plan
    }
}
