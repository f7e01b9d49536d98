//! A short run of tests/chaos with the faults that need no root: kill -9 and SIGSTOP. Longer runs are started by hand.

use chaos::{Plan, Tools};
use harness::cluster::alone;
use harness::paths;
use std::time::Duration;

#[test]
#[ignore = "slow"]
fn members_that_are_killed_and_stopped_lose_nothing() {
    run(Duration::from_secs(20), Tools::default());
}

fn run(length: Duration, tools: Tools) {
    let _alone = alone();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let outcome = chaos::run(&Plan {
        program: paths::broker().to_owned(),
        folder: folder.path().to_path_buf(),
        members: 3,
        length,
        seed: 20,
        tools,
        clock: None,
    })
    .expect("a run");
    if !outcome.wrong.is_empty() {
        let history = folder.keep().join("history");
        panic!("{:#?}\n{}", outcome.wrong, history.display());
    }
    assert!(outcome.steps > 1 && outcome.acknowledged > 0, "{outcome:?}");
}

/// Started by hand, as root: all faults that this machine supports, except wrong clocks.
#[test]
#[ignore = "run by hand: it takes minutes, and root for network namespaces and disks"]
fn members_that_are_cut_off_slowed_and_filled_lose_nothing() {
    assert!(chaos::namespaces_are_possible(), "not here");
    run(
        Duration::from_secs(120),
        Tools {
            net: true,
            disk: true,
            clock: false,
        },
    );
}
