//! If the cluster keeps a connector from working, `/ready` names the cause.

use super::trouble::{file, records};
use super::{Broker, Connector, Run};
use harness::wait::until;

fn until_ready_names(connector: &Connector, cause: &str) {
    let names = |(status, why): (u16, String)| status == 503 && why.contains(cause);
    until(cause, || connector.ready().is_some_and(names));
}

#[test]
#[ignore = "slow"]
fn a_missing_topic_is_named_until_it_is_created() {
    let broker = Broker::own();
    let run = Run::start();
    broker.topic("present", 1);
    let connector = Connector::start(&broker, "missing", &file("present\", \"absent", &run.url, "none"));
    until_ready_names(&connector, "the cluster has no topic absent");
    broker.topic("absent", 1);
    until("it is ready", || {
        connector.ready().is_some_and(|(status, _)| status == 200)
    });
}

#[test]
#[ignore = "slow"]
fn failing_commits_and_a_partition_without_a_leader_are_named() {
    let broker = Broker::mocked();
    let run = Run::start();
    let topic = broker.topic("stuck", 2);
    broker.depose_leader(&topic, 0);
    broker.refuse_commits(1_000);
    let connector = Connector::start(&broker, "stuck", &file(&topic, &run.url, "none"));
    until_ready_names(&connector, "offsets cannot be committed");
    until_ready_names(&connector, "stuck 0 has no leader");
}

#[test]
#[ignore = "slow"]
fn an_unreachable_cluster_is_named_also_at_the_start() {
    let mut broker = Broker::own();
    let run = Run::start();
    let topic = broker.topic("gone", 1);
    broker.produce(&topic, records(1));
    let file = file(&topic, &run.url, "none");
    let running = Connector::start(&broker, "gone", &file);
    run.accepted(1);
    broker.node.as_mut().expect("a node").kill();
    let starting = Connector::start(&broker, "gone", &file);
    until_ready_names(&running, "no broker is reachable");
    until_ready_names(&starting, "no broker responds at");
}
