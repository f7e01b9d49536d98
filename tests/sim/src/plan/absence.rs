//! Plans whose only fault is that one member is away for longer than clients wait.

use super::{BackupPlan, Episode, Fault, Plan, UNPLUGGED, pick};
use rand::RngExt;
use rand::rngs::StdRng;

/// Milliseconds for which the clients go on after the return, while stuck connections resume.
const AFTERMATH: u64 = 3_000;

pub fn draw(random: &mut StdRng, plan: Plan) -> Plan {
    let node = random.random_range(0..plan.nodes);
    let cut = Fault::Cut {
        side: vec![node],
        both: true,
        reset: false,
    };
    let fault = pick(
        random,
        &[
            Fault::Pause { node },
            Fault::Stall { node },
            Fault::Unplug { node },
            cut,
        ],
    )
    .clone();
    let at = random.random_range(1_000..3_000);
    let until = at + plan.extend(*pick(random, &[UNPLUGGED, 3_500, 4_500, 4_800, 10_000, 10_000, 10_000]));
    Plan {
        absent: Some(node),
        episodes: vec![Episode { at, until, fault }],
        length: until + AFTERMATH,
        slow_sync: plan.slow_sync.min(2),
        pause: 400 + plan.extra_lease() / 10,
        grows: false,
        backup: BackupPlan {
            link: plan.backup.link,
            ..BackupPlan::default()
        },
        ..plan
    }
}
