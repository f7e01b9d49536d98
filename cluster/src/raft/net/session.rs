//! A replication session: the pipelined requests of one range to one follower. Responses arrive in the order of the
//! requests.

use super::super::Types;
use super::{convert, invalid_message, unreachable};
use crate::peer::{PeerChannel, PeerError};
use crate::timing::Timing;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use openraft::base::BoxStream;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use proto::raft_client::RaftClient;
use proto::{AppendRequest, AppendResponse, entry::Body};
use std::collections::VecDeque;
use std::future::ready;
use std::time::Duration;
use storage::ids::RangeId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// The limit on the bytes of entries in flight to one follower of one range. While the limit is reached, the next
/// request waits.
const WINDOW_BYTES: usize = 8 << 20;
/// The most requests that one session has in flight.
const MAX_IN_FLIGHT: usize = 64;

struct Session<S> {
    range: RangeId,
    timing: Timing,
    /// The index up to which the leader must purge its log, even if a follower still needs the entries. The session
    /// ends if its follower lacks any of them, and the follower then gets a snapshot.
    floor: watch::Receiver<u64>,
    /// The index up to which the follower has the log. Until the follower has responded, this is the index that the
    /// first request assumes it to have.
    match_index: u64,
    /// The requests that openraft wants to send to the follower. `None` once that stream has ended.
    input: Option<S>,
    out: mpsc::Sender<AppendRequest>,
    responses: Streaming<AppendResponse>,
    /// The size in bytes of each request in flight, oldest first.
    in_flight: VecDeque<usize>,
    /// The limit on requests in flight. It is 1 until the first response arrives, because until then openraft may still
    /// be in a backoff from a failed session. Taking a second request from openraft during the backoff could stall the
    /// session for up to a second.
    max_in_flight: usize,
    /// The start of the response timeout: when the last response arrived, or when a request was sent while none was in
    /// flight, whichever is later.
    last_response: Instant,
}

/// Opens a replication session, which sends the append requests from `input` to another replica. It makes progress only
/// while the returned stream of responses is polled. Dropping that stream ends the session, and drops `input`.
pub(super) fn open<'s, S>(
    mut client: RaftClient<PeerChannel>,
    range: RangeId,
    timing: Timing,
    floor: watch::Receiver<u64>,
    mut input: S,
) -> BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    let session = async move {
        let Some(first) = input.next().await else {
            return Ok::<_, RPCError<Types>>(stream::empty().left_stream());
        };
        let match_index = first.prev_log_id.map_or(0, |prev| prev.index);
        let first = convert::append_to(range, first).map_err(invalid_message)?;
        let in_flight = VecDeque::from([size(&first)]);
        let (out, requests) = mpsc::channel(1);
        let requests = stream::once(ready(first)).chain(ReceiverStream::new(requests));
        let opened = timeout(timing.response(), client.append_stream(requests)).await;
        let opened = opened.map_err(|_| silent(timing.response()))?.map_err(unreachable)?;
        let session = Session {
            range,
            timing,
            floor,
            match_index,
            input: Some(input),
            out,
            responses: opened.into_inner(),
            in_flight,
            max_in_flight: 1,
            last_response: Instant::now(),
        };
        let responses = stream::try_unfold(session, |mut session| async move {
            let response = session.next().await?;
            Ok(response.map(|response| (response, session)))
        });
        Ok(responses.right_stream())
    };
    Box::pin(stream::once(session).try_flatten())
}

impl<S> Session<S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
{
    /// Sends requests as far as the limits on in-flight requests and bytes allow, and returns the next response.
    /// Returns `None` once the input has ended and no request is in flight.
    async fn next(&mut self) -> Result<Option<AppendResult<Types>>, RPCError<Types>> {
        let Self {
            range,
            timing,
            floor,
            match_index,
            input,
            out,
            responses,
            in_flight,
            max_in_flight,
            last_response,
        } = self;
        loop {
            if input.is_none() && in_flight.is_empty() {
                return Ok(None);
            }
            let has_capacity = in_flight.len() < *max_in_flight && in_flight.iter().sum::<usize>() < WINDOW_BYTES;
            // Waits for room in the gRPC send queue, and only then takes openraft's next request. In this order, no
            // request is lost if the `select!` below drops this future.
            let request = async {
                let input = input.as_mut()?;
                // An error of `reserve` means that the connection is closed. It is ignored here, because the response
                // stream reports the failure.
                let permit = out.reserve().await.ok()?;
                Some((permit, input.next().await))
            };
            tokio::select! {
                biased;
                response = responses.message() => {
                    let ended = || unreachable(PeerError::Unreachable("the peer ended the session".into()));
                    let response = response.map_err(unreachable)?.ok_or_else(ended)?;
                    let result = convert::appended_from(response).map_err(invalid_message)?;
                    in_flight.pop_front();
                    *max_in_flight = MAX_IN_FLIGHT;
                    *last_response = Instant::now();
                    if let Ok(Some(last)) = &result {
                        *match_index = last.index.max(*match_index);
                    }
                    return Ok(Some(result));
                }
                Some((permit, request)) = request, if has_capacity => match request {
                    Some(request) => {
                        let request = convert::append_to(*range, request).map_err(invalid_message)?;
                        if in_flight.is_empty() {
                            *last_response = Instant::now();
                        }
                        in_flight.push_back(size(&request));
                        permit.send(request);
                    }
                    None => *input = None,
                },
                // End the session if the follower lacks entries that the leader must purge. The wait fails only if the
                // range has stopped. No more entries are purged then, so that error is ignored.
                Ok(_) = floor.wait_for(|floor| *match_index < *floor) => {
                    let why = "the entries that the follower lacks were purged; it needs a snapshot";
                    // Returns `NetworkError`, so that openraft retries at once. `RPCError::Unreachable` would start a
                    // backoff, during which the follower would fall further behind.
                    return Err(NetworkError::new(&PeerError::Unreachable(why.into())).into());
                }
                () = sleep_until(*last_response + timing.bulk_response()), if !in_flight.is_empty() => {
                    return Err(silent(timing.bulk_response()));
                }
            }
        }
    }
}

fn silent(time: Duration) -> RPCError<Types> {
    unreachable(PeerError::Unreachable(format!("no response for {time:?}")))
}

/// The total bytes of the entries in a request.
pub(super) fn size(request: &AppendRequest) -> usize {
    let body = |body: &Body| match body {
        Body::Blank(_) => 0,
        Body::Command(command) => command.head.len() + command.parts.iter().map(bytes::Bytes::len).sum::<usize>(),
        Body::Membership(json) => json.len(),
    };
    let entries = request.entries.iter();
    entries.map(|entry| entry.body.as_ref().map_or(0, body)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::Class;
    use crate::raft::HostConfig;
    use crate::raft::tests::cluster::RaftCluster;
    use std::assert_matches;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use storage::ids::NodeId;

    fn request() -> AppendEntriesRequest<Types> {
        AppendEntriesRequest {
            vote: crate::raft::Vote::new_committed(1, NodeId(1)),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        }
    }

    /// Regression test: after one snapshot, a follower got one request a second, and so needed the next snapshot.
    #[tokio::test]
    async fn a_follower_that_responds_does_not_wait_for_the_backoff() {
        let cluster = RaftCluster::formed(2, HostConfig::default(), None).await;
        let peers = cluster.host(1).inner.peers.clone().unwrap();
        let client = RaftClient::new(peers.channel(NodeId(2), Class::Replication).unwrap());
        let taken = Arc::new(AtomicUsize::new(0));
        let counter = taken.clone();
        let input = stream::repeat_with(move || {
            counter.fetch_add(1, Ordering::Relaxed);
            request()
        });
        let (raise_floor, floor) = watch::channel(0);
        let mut responses = open(
            client,
            RangeId(1),
            peers.timing(),
            floor,
            input.take(2).chain(stream::pending()),
        );
        assert_matches!(responses.next().await, Some(Ok(_)));
        assert_eq!(taken.load(Ordering::Relaxed), 1);
        raise_floor.send_replace(u64::MAX);
        let end = responses.try_collect::<Vec<_>>().await;
        assert!(matches!(end, Err(RPCError::Network(_))), "{end:?}");
    }
}
