//! Sends the heartbeats of all ranges to a member over one gRPC stream. A separate call for each heartbeat would cost
//! several times the CPU time.
//!
//! Responses come in any order, so a busy range delays no other range. A heartbeat is sent as a separate call while the
//! stream is opening, and if the member's build does not support the stream.

use crate::peer::{Class, PeerError, Peers};
use futures::StreamExt;
use parking_lot::Mutex;
use proto::raft_client::RaftClient;
use proto::{AppendRequest, AppendResponse, NumberedHeartbeat};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use storage::tasks;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// The most heartbeats that may wait to be sent to a member, and the most that the member handles at once.
pub(super) const MAX_HEARTBEATS: usize = 4096;
/// Pause after a stream has ended, before the next one opens.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

type HeartbeatWaiter = oneshot::Sender<Result<AppendResponse, PeerError>>;
type Queue = mpsc::Sender<(AppendRequest, HeartbeatWaiter)>;

/// The heartbeat streams of a node. Cheap to clone.
#[derive(Clone)]
pub(in crate::raft) struct HeartbeatStreams {
    /// The send queue of each member's stream. `None` while the stream is opening, or pausing before it reopens.
    queues: Arc<Mutex<BTreeMap<NodeId, Option<Queue>>>>,
    stop: CancellationToken,
}

impl HeartbeatStreams {
    /// All streams end when `stop` is cancelled.
    pub fn new(stop: CancellationToken) -> Self {
        let queues = Arc::default();
        Self { queues, stop }
    }

    /// Sends a heartbeat, and waits for its response without a time limit.
    pub async fn send(&self, peers: &Peers, to: NodeId, request: AppendRequest) -> Result<AppendResponse, PeerError> {
        let Some(queue) = self.queue(peers, to) else {
            let mut client = RaftClient::new(peers.channel(to, Class::Urgent)?);
            return Ok(client.heartbeat(request).await?.into_inner());
        };
        let (waiter, result) = oneshot::channel();
        let sent = queue.try_send((request, waiter));
        sent.map_err(|_| unreachable("the heartbeat stream is full or has ended"))?;
        result
            .await
            .map_err(|_| unreachable("the heartbeat stream has ended"))?
    }

    /// The send queue of a member's stream, if the stream is open. Starts to open the stream if there is none.
    fn queue(&self, peers: &Peers, to: NodeId) -> Option<Queue> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(to).or_insert_with(|| {
            let stream = self.clone().run(peers.clone(), to);
            tasks::spawn("heartbeat-stream", self.stop.clone().run_until_cancelled_owned(stream));
            None
        });
        queue.clone()
    }

    async fn run(self, peers: Peers, to: NodeId) {
        let ended = self.run_stream(&peers, to).await;
        tracing::debug!(%to, ?ended, "a heartbeat stream has ended");
        self.queues.lock().insert(to, None);
        sleep(REOPEN_DELAY).await;
        self.queues.lock().remove(&to);
    }

    /// Opens a stream to a member, and passes each response to its waiting caller until the stream ends.
    async fn run_stream(&self, peers: &Peers, to: NodeId) -> Result<(), PeerError> {
        let in_flight = Arc::new(Mutex::new(BTreeMap::<u64, HeartbeatWaiter>::new()));
        let (queue, queued) = mpsc::channel(MAX_HEARTBEATS);
        let sent = Arc::downgrade(&in_flight);
        let mut number = 0;
        let heartbeats = ReceiverStream::new(queued).map(move |(request, waiter)| {
            number += 1;
            if let Some(in_flight) = sent.upgrade() {
                let mut in_flight = in_flight.lock();
                // Forget the oldest unanswered heartbeats whose callers have stopped waiting, so that they don't pile
                // up.
                while let Some(oldest) = in_flight.first_entry().filter(|oldest| oldest.get().is_closed()) {
                    oldest.remove();
                }
                in_flight.insert(number, waiter);
            }
            let request = Some(request);
            NumberedHeartbeat { number, request }
        });

        // A stream without responses is unused, or its connection is dead.
        let limit = peers.timing().response();
        let silent = |_| unreachable("no response");
        let mut client = RaftClient::new(peers.channel(to, Class::Urgent)?);
        let opened = timeout(limit, client.heartbeat_stream(heartbeats)).await;
        let mut responses = opened.map_err(silent)??.into_inner();
        self.queues.lock().insert(to, Some(queue));
        while let Some(response) = timeout(limit, responses.message()).await.map_err(silent)?? {
            if let Some(waiter) = in_flight.lock().remove(&response.number) {
                // Sending fails if the heartbeat's caller has stopped waiting. The response is then not needed.
                let _ = waiter.send(response.response.ok_or(PeerError::Unreachable(response.error)));
            }
        }
        Ok(())
    }
}

fn unreachable(why: &str) -> PeerError {
    PeerError::Unreachable(why.into())
}

#[cfg(test)]
mod tests {
    use super::super::super::tests::cluster::{RANGE, RaftCluster, config, until};
    use super::*;
    use proto::Ballot;
    use proto::append_response::Outcome;
    use std::assert_matches;

    /// A heartbeat of an earlier term, which changes nothing.
    fn outdated(range: u32) -> AppendRequest {
        let vote = Ballot {
            term: 0,
            node: proto::node_bytes(NodeId(1)),
            committed: true,
        };
        AppendRequest {
            range,
            vote: Some(vote),
            ..AppendRequest::default()
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn each_heartbeat_gets_its_own_response_and_the_stream_returns_after_a_restart() {
        let mut cluster = RaftCluster::formed(3, config(), None).await;
        let peers = cluster.host(1).inner.peers.clone().unwrap();
        let streams = HeartbeatStreams::new(CancellationToken::new());
        let to = NodeId(2);
        for _ in 0..2 {
            until("the stream is open", || streams.queue(&peers, to).is_some()).await;
            let send = |range| streams.send(&peers, to, outdated(range));
            let (running, missing) = tokio::join!(send(RANGE.0), send(77));
            assert_matches!(running.unwrap().outcome, Some(Outcome::Higher(_)));
            assert!(missing.unwrap_err().to_string().contains("range 77"));

            cluster.kill(2).await;
            until("the stream has ended", || streams.queue(&peers, to).is_none()).await;
            assert!(send(RANGE.0).await.is_err());
            cluster.start(2, crate::raft::Start::Restart).await;
        }
    }
}
