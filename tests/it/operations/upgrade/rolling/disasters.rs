//! A disaster that the old build has left unfinished ends after the upgrade.

use super::programs;
use crate::cluster::lost_ranges::{assert_is_usable, die_during_a_move, give_up_as_advised};
use crate::support::scripts::until_advises;
use harness::cluster::{Cluster, alone};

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
