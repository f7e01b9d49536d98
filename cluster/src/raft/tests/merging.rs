//! Commands that wait in the proposer's queue.

use super::*;
use crate::lease::tests::abandonable_client;

#[tokio::test]
async fn a_command_whose_client_gives_up_while_it_waits_is_refused_alone() {
    let host = open(&MemoryFs::new(1), small()).await;
    let history = MachineHistory::default();
    let range = host.start(RangeId(1), history.machine(), Start::Bootstrap);
    let range = range.await.unwrap();
    // This test has one thread, so the commands behind the first stay in the queue until it waits for a result.
    let first = range.submit(command(0)).await.unwrap();
    let client = abandonable_client();
    let late = client.clone().scope(range.submit(command(99))).await.unwrap();
    let last = range.submit(command(1)).await.unwrap();
    client.note_disconnect(std::time::Duration::MAX);
    assert_eq!(late.await, Err(ProposeError::Late));
    first.await.unwrap();
    last.await.unwrap();
    history.check(2);
}
