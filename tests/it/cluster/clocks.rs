//! One member's wrong clock harms no client.

use super::late::client::{append_request, try_append};
use crate::support::scripts::until_advises;
use harness::cluster::Cluster;
use harness::wait::until;

const INVALID_TIMESTAMP: &str = "error 32";

#[test]
#[ignore = "needs faketime"]
fn a_member_whose_clock_is_behind_refuses_no_current_record() {
    let library = chaos::faketime().expect("libfaketime");
    let behind = format!(
        r#"LD_PRELOAD={} FAKETIME=-3h FAKETIME_DONT_FAKE_MONOTONIC=1 exec "$0" "$@""#,
        library.display()
    );
    let mut cluster = Cluster::form_by(&[None, None, Some(&behind)], &[]);
    cluster.define_topic("late", 1);
    for number in 0..3 {
        until("the record is stored", || {
            let refusal = try_append(&cluster.nodes[2], &append_request(number)).err();
            assert!(!refusal.iter().any(|why| why.to_string().ends_with(INVALID_TIMESTAMP)));
            refusal.is_none()
        });
        cluster.nodes[2].kill();
        cluster.nodes[2].restart();
    }
    until_advises(&cluster.nodes[0], "the clock of m2 differs", "Correct the clock");
    cluster.nodes[2].kill();
    cluster.nodes[2].set_script(r#"exec "$0" "$@""#);
    cluster.nodes[2].restart();
    cluster.until_whole();
}
