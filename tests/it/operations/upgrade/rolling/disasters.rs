//! A disaster that the old build has left unfinished ends after the upgrade.

use super::{bucket_url, programs};
use crate::cluster::late::client::TOPIC;
use crate::cluster::lost_ranges::{assert_is_usable, die_during_a_move, give_up_as_advised};
use crate::operations::backup::given_up::{assert_saved, lose_a_saved_record, write_late_record};
use crate::support::scripts::{assert_fails, until_advises, until_says};
use harness::cluster::{Cluster, alone};
use harness::process::Process;

#[test]
#[ignore = "slow"]
fn a_range_that_was_lost_before_the_upgrade_can_be_given_up_after_it() {
    let _alone = alone();
    let [old, new] = &programs();
    let mut cluster = Cluster::form_with_program(4, old, &[]);
    let [dead, target] = die_during_a_move(&mut cluster);
    let others = Vec::from_iter((0..4).filter(|member| *member != dead));
    others.iter().for_each(|member| _ = cluster.nodes[*member].terminate());
    for member in &others {
        cluster.nodes[*member].set_program(new);
        cluster.nodes[*member].begin();
    }
    others.iter().for_each(|member| cluster.nodes[*member].until_ready());
    until_advises(&cluster.nodes[target], "has no leader", &format!("m{dead}"));
    give_up_as_advised(&cluster, target);
    cluster.until_healthy(&others);
    assert_is_usable(&cluster.nodes[target]);
}

#[test]
#[ignore = "slow"]
fn a_store_that_has_given_up_a_range_opens_and_its_backup_restores() {
    let _alone = alone();
    let [old, new] = &programs();
    for is_forced in [false, true] {
        let bucket = tempfile::tempdir().expect("a temporary directory");
        let arguments = ["--bucket", &bucket_url(bucket.path())];
        let mut cluster = Cluster::form_with_program(3, old, &arguments);
        let others = lose_a_saved_record(&mut cluster);
        write_late_record(&cluster, others[0]);
        if is_forced {
            cluster.anywhere(&others, "BACKUP STORE FORCE");
        }
        others.iter().for_each(|member| _ = cluster.nodes[*member].terminate());
        cluster.nodes.iter_mut().for_each(|node| node.set_program(new));
        cluster.start_all();
        let node = &cluster.nodes[others[0]];
        until_says(node, &format!("READ FROM {TOPIC}"), "late");
        if !is_forced {
            assert_fails(node, "BACKUP STORE", "BACKUP STORE FORCE");
            assert_saved(&Process::start_program(new, &arguments), "early");
            node.script("BACKUP STORE FORCE");
        }
        node.script("BACKUP STORE; CHECK BACKUP");
        assert_saved(&Process::start_program(new, &arguments), "late");
    }
}
