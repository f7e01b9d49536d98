//! Runs of tests/chaos. `.ci/long chaos` sets `TESSARIDB_SEED` and `TESSARIDB_CHAOS_SECONDS`.

use crate::support::setting;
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
    let directory = tempfile::tempdir().expect("a temporary directory");
    let outcome = chaos::run(&Plan {
        program: paths::broker().to_owned(),
        directory: directory.path().to_path_buf(),
        members: 3,
        length,
        seed: setting("TESSARIDB_SEED", 20),
        tools,
        clock: tools.clock.then(|| chaos::faketime().expect("libfaketime")),
    })
    .expect("a run");
    if !outcome.wrong.is_empty() {
        let history = directory.keep().join("history");
        panic!("{:#?}\n{}", outcome.wrong, history.display());
    }
    assert!(outcome.steps > 1 && outcome.acknowledged > 0, "{outcome:?}");
}

#[test]
#[ignore = "needs root, nftables, faketime; alone"]
fn members_that_are_cut_off_slowed_and_filled_lose_nothing() {
    assert!(chaos::namespaces_are_possible(), "not here");
    run(
        Duration::from_secs(setting("TESSARIDB_CHAOS_SECONDS", 120)),
        Tools {
            net: true,
            disk: true,
            clock: true,
        },
    );
}
