//! Tests of the plans. They are a target of their own, because the simulation has no test harness.

#[allow(dead_code, reason = "the same")]
mod damage;
#[allow(dead_code, reason = "only the simulation carries a plan out")]
mod plan;

use plan::*;

#[test]
fn a_seed_has_one_plan() {
    for seed in 0..50 {
        let plan = Plan::new(seed, 3);
        assert_eq!(plan.episodes, Plan::new(seed, 3).episodes);
        assert!(plan.episodes.iter().all(|e| e.at < e.until && e.until <= plan.length));
    }
    assert_ne!(Plan::new(1, 3).episodes, Plan::new(2, 3).episodes);
}

#[test]
fn leases_and_sync_times_cover_their_ranges() {
    let plans: Vec<_> = (0..2_000).map(|seed| Plan::new(seed, 3)).collect();
    for lease in [timing::MIN_LEASE, timing::DEFAULT_LEASE, timing::MAX_LEASE] {
        let with_lease = plans.iter().filter(|plan| plan.leases.contains(&lease));
        let mut hiccups = with_lease.filter_map(|plan| plan.hiccups.as_ref());
        assert!(hiccups.any(|hiccups| hiccups.sync.contains(&timing::SLOWEST_SYNC)));
    }
    assert!(plans.iter().any(|plan| plan.shortest_lease() < plan.longest_lease()));
}

#[test]
fn every_kind_of_fault_comes_about() {
    let plans: Vec<_> = (0..300).flat_map(|seed| Plan::new(seed, 5).episodes).collect();
    let has = |kind: fn(&Fault) -> bool| plans.iter().any(|e| kind(&e.fault));
    assert!(has(|f| matches!(f, Fault::Cut { both: false, .. })));
    assert!(has(|f| matches!(f, Fault::Cut { both: true, .. })));
    assert!(has(|f| matches!(f, Fault::Storm(_))));
    assert!(has(|f| matches!(f, Fault::Kill { power: true, .. })));
    assert!(has(|f| matches!(f, Fault::Kill { power: false, .. })));
    assert!(has(|f| matches!(f, Fault::Stop { .. })));
    assert!(has(|f| matches!(f, Fault::AllSlow { .. })));
    assert!(has(|f| matches!(f, Fault::Blackout)));
    assert!(has(|f| matches!(f, Fault::Pause { .. })));
    assert!(has(|f| matches!(f, Fault::Stall { .. })));
    assert!(has(|f| matches!(f, Fault::Unplug { .. })));
    assert!(has(|f| matches!(f, Fault::Narrow { .. })));
    assert!(has(|f| matches!(f, Fault::DiskError { .. })));
    assert!(has(|f| matches!(f, Fault::HandOver { .. })));
    assert!(has(|f| matches!(f, Fault::Wipe { .. })));
    assert!(has(|f| matches!(f, Fault::Replace { .. })));
    assert!(has(|f| matches!(f, Fault::Full { .. })));
    assert!(has(|f| matches!(f, Fault::Roles { .. })));
    assert!(has(
        |f| matches!(f, Fault::Damage { damage, .. } if damage.is_of_data_dir())
    ));
    assert!(has(
        |f| matches!(f, Fault::Damage { damage, .. } if !damage.is_of_data_dir())
    ));
    assert!(has(|f| matches!(f, Fault::Clock { .. })));
    assert!(has(|f| matches!(f, Fault::Slow { .. })));
    assert!(has(|f| matches!(f, Fault::PauseReassignments { .. })));
    for wanted in [
        OperatorError::Drill,
        OperatorError::Copy,
        OperatorError::OldDataDir,
        OperatorError::ForeignDataDir,
        OperatorError::NoFlags,
    ] {
        assert!(
            plans
                .iter()
                .any(|e| matches!(e.fault, Fault::OperatorError { operator_error, .. } if operator_error == wanted))
        );
    }
}
