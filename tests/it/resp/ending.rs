//! Shutdown and kill -9.

use super::node;
use super::wire::Wire;

#[test]
fn a_stop_completes_reads_that_wait_and_closes() {
    let mut node = node();
    let mut wire = Wire::connect(node.resp);
    wire.send(&["XREAD", "BLOCK", "0", "STREAMS", "t", "$"]).expect("taken");
    // Once a later connection gets a reply, the read on the first connection has most likely begun.
    assert_eq!(Wire::connect(node.resp).ask(&["PING"]), "+PONG");
    assert!(node.terminate().success(), "{}", node.log());
    // If the read had not begun, the connection is closed without a reply.
    let response = wire.next();
    assert!(response.is_none() || response.as_deref() == Some("*-1"), "{response:?}");
    assert!(wire.is_closed());
}

#[test]
fn acknowledged_xadds_survive_kill_9() {
    let mut node = node();
    let mut responded: Vec<(String, u64)> = Vec::new();
    let mut next = 0u64;
    for round in 0..3 {
        let mut wire = Wire::connect(node.resp);
        let before = responded.len();
        let mut sent = std::collections::VecDeque::new();
        // Always keep some requests in flight.
        while responded.len() < before + 150 {
            while sent.len() < 20 {
                wire.send(&["XADD", "t", "*", "n", &next.to_string()]).expect("taken");
                sent.push_back(next);
                next += 1;
            }
            let id = wire.next().expect("a response");
            assert!(!id.starts_with('-'), "{id}");
            responded.push((id, sent.pop_front().expect("sent")));
        }
        node.kill();
        // Include the replies that arrived before the node died.
        while let (Some(id), Some(n)) = (wire.next(), sent.pop_front()) {
            responded.push((id, n));
        }
        node.restart();
        let mut wire = Wire::connect(node.resp);
        for (id, n) in &responded {
            let held = wire.ask(&["XRANGE", "t", id, id]);
            assert_eq!(held, format!("[[{id} [n {n}]]]"), "round {round}");
        }
        let length: usize = wire.ask(&["XLEN", "t"])[1..].parse().expect("a number");
        assert!(length >= responded.len() && length <= next as usize, "{length}");
    }
    let mut ids: Vec<&String> = responded.iter().map(|(id, _)| id).collect();
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), responded.len(), "no id is given twice");
}
