//! Where a store of more than three members puts its replicas and leaders.

mod disks;
mod spread;
mod under_load;

use super::growth::of_members;
use harness::cluster::Cluster;

/// A number from the row of each member in `INFO FOR NODE`, as the first member reports it.
fn member_figures(cluster: &Cluster, field: &str) -> Vec<i64> {
    of_members(&cluster.anywhere(&[0], "INFO FOR NODE"), field)
}

fn until_no_moves(cluster: &Cluster) {
    cluster.until_members("no range moves", &[0], |info| !info.has_moves());
}
