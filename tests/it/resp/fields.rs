//! Clients find the fields of entries and replies where Redis puts them.

use super::node;
use super::wire::{Wire, timeless};
use crate::queues::redis::start_redis;

#[test]
fn an_entry_keeps_the_order_of_its_fields() {
    let node = node();
    let mut redis = Wire::connect(node.resp);
    redis.run("XADD t * to alice from bob");
    assert_eq!(timeless(redis.run("XRANGE t - +")), "[[T-1 [to alice from bob]]]");
}

/// Every second word of a reply, up to the field that holds entries.
fn names(reply: &str) -> Vec<String> {
    let names = reply.trim_start_matches('[').split(' ').step_by(2);
    let mut names = Vec::from_iter(names.map(str::to_owned));
    if let Some(last) = ["first-entry", "modules"]
        .iter()
        .find_map(|last| names.iter().position(|name| name == last))
    {
        names.truncate(last + 1);
    }
    names
}

#[test]
#[ignore = "needs micromamba"]
fn replies_have_all_the_fields_of_redis() {
    let node = node();
    let (_redis, port) = start_redis();
    let [ours, theirs] = [node.resp, port].map(|port| {
        let mut wire = Wire::connect(port);
        for command in [
            "XADD t * n 1",
            "XGROUP CREATE t g 0",
            "XREADGROUP GROUP g c STREAMS t >",
        ] {
            wire.run(command);
        }
        let maps = ["XINFO STREAM t", "XINFO GROUPS t", "XINFO CONSUMERS t g", "HELLO 2"];
        let mut fields = Vec::from(maps.map(|command| names(&wire.run(command))));
        let client = wire.run("CLIENT INFO");
        let pairs = client.split(' ').map(|pair| pair.split_once('=').expect("a pair"));
        fields.push(pairs.map(|(name, _)| name.to_owned()).collect());
        // This leaves the connection in the middle of a reply.
        wire.send(&["COMMAND", "INFO", "xadd"]).expect("a command");
        fields.push(vec![wire.line().expect("a list"), wire.line().expect("its first row")]);
        fields
    });
    assert_eq!(ours, theirs);
}
