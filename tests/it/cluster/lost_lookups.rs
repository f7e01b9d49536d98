//! A name server that loses some queries.

use harness::cluster::{Cluster, ClusterFlags};
use harness::daemon::free_port;
use harness::install;

#[test]
#[ignore = "slow"]
fn a_name_lookup_that_hangs_keeps_no_member_from_joining() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let library = install::preload_library("tests/it/cluster/lost_lookups.c", dir.path());
    let mut cluster = Cluster::stopped((0..3).map(|_| free_port()).collect(), ClusterFlags::Members, &[]);
    for node in &mut cluster.nodes {
        node.set_script(&format!(r#"LD_PRELOAD={} exec "$0" "$@""#, library.display()));
    }
    cluster.start_all();
    for member in 0..3 {
        cluster.anywhere(&[0], &cluster.row(member).replace("127.0.0.1", "localhost"));
    }
    cluster.until_members("all vote", &[0, 1, 2], |info| info.voting() == 3);
    cluster.until_in_sync();
}
