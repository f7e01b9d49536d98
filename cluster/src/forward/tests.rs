//! Commands and requests sent to members that don't lead, over real sockets.

use super::*;
use crate::raft::tests::cluster::{RANGE, RaftCluster, Way as Relayed, config, numbers, until};
use crate::raft::{HostConfig, Start};
use proto::peer_request::Request;
use proto::peer_response::Part;
use proto::{GroupQuery, KafkaRequest, PeerRequest};
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

fn command(number: u64, bulk: usize) -> Payload {
    Payload::new(number.to_be_bytes().to_vec(), [Bytes::from(vec![number as u8; bulk])])
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

fn forward(cluster: &RaftCluster, id: u128) -> Forward {
    cluster.members[&NodeId(id)].running.as_ref().unwrap().forward.clone()
}

fn handing_over(cluster: &RaftCluster, leader: u128, to: u128) -> impl Future<Output = ()> + use<> {
    let host = cluster.host(leader).clone();
    async move {
        // The transfer may fail: this node may not lead any more, or the target may lag too far.
        let _ = host.transfer_leader(RANGE, NodeId(to)).await;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Applied,
    Rejected,
    Unknown,
}

fn fate(outcome: Result<Applied, ProposeError>) -> Fate {
    match outcome {
        Ok(_) => Fate::Applied,
        Err(ProposeError::NotLeader { .. } | ProposeError::NoSpace | ProposeError::Stalled(_) | ProposeError::Late) => {
            Fate::Rejected
        }
        Err(ProposeError::Unknown(_)) => Fate::Unknown,
        Err(error @ ProposeError::TooLarge(_)) => panic!("{error}"),
        Err(ProposeError::Fatal(why)) => panic!("{why}"),
    }
}

/// A command that was sent.
struct Sent {
    number: u64,
    /// The earlier commands that were still in flight when the order of this command was fixed.
    ahead: Vec<u64>,
    response: PendingOutcome,
    fate: Option<Fate>,
}

impl Sent {
    fn look(&mut self) -> bool {
        if self.fate.is_none() {
            self.fate = (&mut self.response).now_or_never().map(fate);
        }
        self.fate.is_some()
    }
}

/// Sends numbered commands to one member, with several in flight. Returns each command's outcome, and the commands that
/// were in flight ahead of it.
async fn client(forward: Forward, first: u64, bulk: usize, stop: CancellationToken) -> BTreeMap<u64, (Fate, Vec<u64>)> {
    let mut fates = BTreeMap::new();
    let mut on_their_way = VecDeque::<Sent>::new();
    let mut number = first;
    while !stop.is_cancelled() || !on_their_way.is_empty() {
        tokio::task::yield_now().await;
        if on_their_way.len() < 8 && !stop.is_cancelled() {
            let submitted = forward.submit(RANGE, command(number, bulk), soon()).await;
            let response = submitted.unwrap_or_else(|error| std::future::ready(Err(error)).boxed());
            let open = on_their_way
                .iter_mut()
                .filter_map(|sent| (!sent.look()).then_some(sent.number));
            let ahead = open.collect();
            on_their_way.push_back(Sent {
                number,
                ahead,
                response,
                fate: None,
            });
            number += 1;
        } else if let Some(sent) = on_their_way.pop_front() {
            let fate = match sent.fate {
                Some(fate) => fate,
                None => fate(sent.response.await),
            };
            fates.insert(sent.number, (fate, sent.ahead));
        }
    }
    fates
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_overtakes_another_while_leaders_change() {
    let mut cluster = RaftCluster::formed(3, config(), None).await;
    let stop = CancellationToken::new();
    let clients: Vec<_> = (0..6u64)
        .map(|n| {
            let member = u128::from(n % 3) + 1;
            let forward = forward(&cluster, member);
            (n, tokio::spawn(client(forward, n << 32, 500, stop.clone())))
        })
        .collect();
    let mut applied = 0;
    for round in 0..8u128 {
        let history = cluster.history(1).clone();
        until("commands are applied", || numbers(&history).len() >= applied + 200).await;
        applied = numbers(&history).len();
        let (leader, _) = cluster.led().await;
        let to = (leader + round % 2) % 3 + 1;
        match round {
            3 => {
                cluster.around(leader, Relayed::Cut);
                until("another leads", || {
                    cluster.leader().is_some_and(|(now, _)| now != leader)
                })
                .await;
                cluster.around(leader, Relayed::Open);
            }
            _ => handing_over(&cluster, leader, to).await,
        }
    }
    stop.cancel();
    let mut fates = BTreeMap::new();
    for (n, client) in clients {
        let ended = tokio::time::timeout(Duration::from_secs(60), client).await;
        fates.insert(n, ended.expect("every command gets an outcome").unwrap());
    }
    // Once a later command is applied on all members, all earlier commands have arrived.
    let one = forward(&cluster, 1);
    let long = soon() + Duration::from_secs(60);
    one.propose(RANGE, command(7 << 32, 0), long).await.unwrap();
    until("all hold all", || {
        (1..=3).all(|id| numbers(cluster.history(id)).contains(&(7 << 32)))
    })
    .await;
    let log = numbers(cluster.history(1));
    let mut forwarded = 0;
    for (n, fates) in &fates {
        let mine: Vec<u64> = log.iter().copied().filter(|number| number >> 32 == *n).collect();
        assert!(mine.is_sorted_by(|a, b| a < b), "client {n}: out of order, or twice");
        for (number, (fate, ahead)) in fates {
            let held = mine.binary_search(number).is_ok();
            match fate {
                Fate::Applied => assert!(held, "{number:x} is lost"),
                Fate::Rejected => assert!(!held, "{number:x} was rejected, and is there"),
                Fate::Unknown => {}
            }
            let overtaken: Vec<_> = ahead
                .iter()
                .filter(|number| fates[number].0 == Fate::Rejected)
                .collect();
            assert!(
                !held || overtaken.is_empty(),
                "{number:x} overtook {overtaken:x?}, rejected"
            );
            forwarded += usize::from(held);
        }
    }
    assert!(forwarded > 1000);
    cluster.kill(1).await;
}

/// A configuration whose timeouts are so long that no election starts by itself.
fn still() -> HostConfig {
    HostConfig {
        lease: Duration::from_secs(200),
        ..config()
    }
}

fn cut_replication(cluster: &RaftCluster, leader: u128, way: Relayed) {
    for ((from, _), relay) in &cluster.relays {
        if from.0 == leader {
            relay.way.send_replace(way);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_leader_is_sent_at_most_stream_bytes() {
    let cluster = RaftCluster::formed(3, still(), None).await;
    let forward = forward(&cluster, 2);
    forward.propose(RANGE, command(0, 10), soon()).await.unwrap();
    cut_replication(&cluster, 1, Relayed::Cut);
    const BULK: usize = 1 << 20;
    let mut responses = Vec::new();
    for number in 1..100u64 {
        let submitted = forward.submit(RANGE, command(number, BULK), soon());
        match tokio::time::timeout(Duration::from_secs(1), submitted).await {
            Ok(response) => responses.push(response.unwrap()),
            Err(_) => break,
        }
    }
    assert!(!responses.is_empty());
    assert!(
        responses.len() * BULK <= STREAM_BYTES,
        "{} are on their way",
        responses.len()
    );
    assert!(forward.is_busy(RANGE));
    cut_replication(&cluster, 1, Relayed::Open);
    let mut last = 0;
    for response in responses {
        let index = response.await.unwrap().index;
        assert!(index.0 > last);
        last = index.0;
    }
    // A command larger than the stream's limit is sent alone.
    forward
        .propose(RANGE, command(100, 2 * STREAM_BYTES), soon())
        .await
        .unwrap();
    until("nothing is on its way", || !forward.is_busy(RANGE)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_stream_leaves_sent_commands_unknown_and_rejects_the_rest() {
    let cluster = RaftCluster::formed(3, still(), None).await;
    let forward = forward(&cluster, 2);
    forward.propose(RANGE, command(0, 10), soon()).await.unwrap();
    cut_replication(&cluster, 1, Relayed::Cut);
    // The leader's side no longer reads. Only some of the commands fit on the connection.
    let way = &cluster.relays[&(NodeId(2), NodeId(1))].way;
    way.send_replace(Relayed::Narrow);
    let mut responses = Vec::new();
    for number in 1..16u64 {
        responses.push(forward.submit(RANGE, command(number, 1 << 20), soon()).await.unwrap());
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    way.send_replace(Relayed::Cut);
    let mut fates = Vec::new();
    for response in responses {
        fates.push(fate(response.await));
    }
    let sent = fates.iter().take_while(|fate| **fate == Fate::Unknown).count();
    assert!(fates[sent..].iter().all(|fate| *fate == Fate::Rejected), "{fates:?}");
    assert!((1..15).contains(&sent), "{fates:?}");
    // No command is resent automatically. New commands are ordered after all commands that may still arrive.
    way.send_replace(Relayed::Open);
    cut_replication(&cluster, 1, Relayed::Open);
    forward.propose(RANGE, command(100, 0), soon()).await.unwrap();
    let log = numbers(cluster.history(1));
    assert!(log.is_sorted_by(|a, b| a < b), "{log:?}");
    assert!(
        log.iter().all(|number| *number <= sent as u64 || *number == 100),
        "{log:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_stream_ends_the_previous_one() {
    let cluster = RaftCluster::formed(3, still(), None).await;
    let peers = forward(&cluster, 2).inner.parts.peers.clone().unwrap();
    let leaders = forward(&cluster, 2).inner.parts.leaders.clone();
    let leases = forward(&cluster, 2).leases();
    until("member 2 has a lease", || leases.ticket(NodeId(1)).is_ok()).await;
    let ticket = || leases.ticket(NodeId(1)).unwrap();
    let stream = |number| {
        let range = RANGE.0;
        let run = Bytes::from_static(b"one run");
        ForwardStream::start(
            OpenForwardStream { range, run, number },
            NodeId(1),
            peers.clone(),
            leaders.clone(),
            &leases,
        )
    };
    let old = stream(4);
    let response = old.submit(command(0, 0), ticket()).await.unwrap().await;
    assert_eq!(fate(response), Fate::Applied);
    let new = stream(5);
    assert_eq!(
        fate(new.submit(command(1, 0), ticket()).await.unwrap().await),
        Fate::Applied
    );
    let older = stream(3);
    for (ended, number) in [(&old, 2), (&older, 3)] {
        // A stream that has already learnt of its end hands the command back, instead of sending it.
        match ended.submit(command(number, 0), ticket()).await {
            Ok(response) => assert_eq!(fate(response.await), Fate::Rejected),
            Err(back) => assert_eq!(back, command(number, 0)),
        }
    }
    assert_eq!(
        fate(new.submit(command(4, 0), ticket()).await.unwrap().await),
        Fate::Applied
    );
    assert_eq!(numbers(cluster.history(1)), [0, 1, 4]);
}

#[tokio::test]
async fn a_lease_that_expires_while_its_command_is_queued_ends_the_stream() {
    let cluster = RaftCluster::formed(3, still(), None).await;
    let leader = forward(&cluster, 1);
    let leases = forward(&cluster, 2).leases();
    until("member 2 has a lease", || leases.ticket(NodeId(1)).is_ok()).await;
    let ticket = leases.ticket(NodeId(1)).unwrap();
    // This test has one thread, so the second command stays in the queue until the test waits for a result.
    let first = leader.submit(RANGE, command(0, 0), soon()).await.unwrap();
    let queued = leader.submit_forwarded(NodeId(2), ticket.id(), RANGE, command(1, 0));
    let queued = queued.await.unwrap();
    leader.leases().member_ended(NodeId(2));
    assert!(matches!(queued.await, Err(ProposeError::NotLeader { .. })));
    first.await.unwrap();
}

/// A node that no longer leads may still refuse commands that it accepted as the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_are_not_forwarded_while_local_ones_are_in_flight() {
    let cluster = RaftCluster::formed(3, still(), None).await;
    let forward = forward(&cluster, 1);
    forward.propose(RANGE, command(0, 10), soon()).await.unwrap();
    // The command does not fit through the connections to the followers. New connections work.
    cut_replication(&cluster, 1, Relayed::Narrow);
    let earlier = forward.submit(RANGE, command(1, 4 << 20), soon()).await.unwrap();
    let ForwardParts { leaders, peers, .. } = &forward.inner.parts;
    leaders.hear(RANGE, 99, Some(NodeId(2)));
    // Simulate a stream that a command opened while the range was still idle, just before `earlier` was submitted.
    let open = OpenForwardStream {
        range: RANGE.0,
        ..OpenForwardStream::default()
    };
    let stream = ForwardStream::start(
        open,
        NodeId(2),
        peers.clone().unwrap(),
        leaders.clone(),
        &forward.leases(),
    );
    forward.inner.streams.lock().insert(RANGE, Arc::new(stream));
    assert!(matches!(forward.route(RANGE), Err(ProposeError::NotLeader { .. })));
    cut_replication(&cluster, 1, Relayed::Open);
    earlier.await.unwrap();
    until("later commands are forwarded", || {
        matches!(forward.route(RANGE), Ok(Some(CommandRoute::Remote(_))))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_finds_the_leader_once_there_is_one() {
    let mut cluster = RaftCluster::formed(3, config(), None).await;
    let (leader, _) = cluster.led().await;
    let other = leader % 3 + 1;
    let forward = forward(&cluster, other);
    forward.propose(RANGE, command(0, 0), soon()).await.unwrap();
    cluster.kill_and_report(leader).await;
    let long = Instant::now() + Duration::from_secs(60);
    // The connection to the killed leader may break while the command is in flight. Then only the client may resend the
    // command.
    let outcome = forward.propose(RANGE, command(1, 0), long).await;
    assert!(matches!(fate(outcome), Fate::Applied | Fate::Unknown));
    forward.propose(RANGE, command(2, 0), long).await.unwrap();
    cluster.start(leader, Start::Restart).await;
    until("it is applied", || numbers(cluster.history(other)).contains(&2)).await;
    let log = numbers(cluster.history(other));
    assert!(log == [0, 1, 2] || log == [0, 2], "{log:?}");
}

/// Opens a handler that responds with the request's body and API version. For the body `no`, it fails halfway. For the
/// body `never`, it never completes the response.
fn echo(forward: &Forward, stopped: &Arc<watch::Sender<bool>>) {
    let stopped = stopped.clone();
    forward.open(ForwardEndpoint::Kafka, move |request, response| {
        let stopped = Stopped(stopped.clone());
        async move {
            let Request::Kafka(request) = request else {
                panic!("{request:?}")
            };
            match &request.body[..] {
                b"never" => {
                    response.send(Part::Kafka(Bytes::new())).await;
                    std::future::pending::<()>().await;
                }
                b"no" => {
                    response.send(Part::Kafka(Bytes::from_static(b"half"))).await;
                    return Err(HandlerError("no".into()));
                }
                _ => {
                    response.send(Part::Kafka(request.body)).await;
                    response.send(Part::Available(request.api_version as u64)).await;
                }
            }
            drop(stopped);
            Ok(())
        }
    });
}

struct Stopped(Arc<watch::Sender<bool>>);

impl Drop for Stopped {
    fn drop(&mut self) {
        self.0.send_replace(true);
    }
}

fn kafka(body: &'static [u8]) -> Request {
    Request::Kafka(KafkaRequest {
        api_version: 2,
        body: Bytes::from_static(body),
        ..KafkaRequest::default()
    })
}

/// Sends a request from member 2 to member 1, and returns all parts of the response.
async fn ask(two: &Forward, request: Request, within: Duration) -> Result<Vec<Part>, ForwardError> {
    let mut response = two.request_stream(NodeId(1), request, within).await?;
    let mut parts = Vec::new();
    while let Some(part) = response.next().await? {
        parts.push(part);
    }
    Ok(parts)
}

const LONG: Duration = Duration::from_secs(100);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_serves_requests_of_other_members() {
    let cluster = RaftCluster::formed(3, still(), None).await;
    let one = forward(&cluster, 1);
    let two = forward(&cluster, 2);
    let closed = ask(&two, kafka(b"hello"), LONG).await;
    assert!(matches!(closed, Err(ForwardError::NotSent(_))), "{closed:?}");
    let stopped = Arc::new(watch::Sender::new(false));
    echo(&one, &stopped);
    let hello = [Part::Kafka(Bytes::from_static(b"hello")), Part::Available(2)];
    assert_eq!(ask(&two, kafka(b"hello"), LONG).await.unwrap(), hello);
    let groups = ask(&two, Request::Group(GroupQuery::default()), LONG).await;
    assert!(matches!(groups, Err(ForwardError::NotSent(_))), "{groups:?}");
    let half = ask(&two, kafka(b"no"), LONG).await;
    assert!(
        matches!(&half, Err(ForwardError::Unknown(why)) if why.contains("no")),
        "{half:?}"
    );

    stopped.send_replace(false);
    let mut never = two.request_stream(NodeId(1), kafka(b"never"), LONG).await.unwrap();
    never.next().await.unwrap();
    assert!(!*stopped.borrow());
    drop(never);
    let seen = tokio::time::timeout(Duration::from_secs(30), async {
        let _ = stopped.subscribe().wait_for(|stopped| *stopped).await;
    });
    seen.await.expect("the handler stops when no caller waits for it");
    let late = ask(&two, kafka(b"never"), Duration::from_millis(50)).await;
    assert!(matches!(late, Err(ForwardError::Unknown(_))), "{late:?}");
    let nowhere = two.request(NodeId(9), kafka(b"hello"), LONG).await;
    assert!(matches!(nowhere, Err(ForwardError::NotSent(_))), "{nowhere:?}");
}

/// Regression test: a stuck commit was executed after its client had moved on, and undid later commits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_requests_are_not_executed() {
    let cluster = RaftCluster::formed(3, still(), None).await;
    let one = forward(&cluster, 1);
    let two = forward(&cluster, 2);
    echo(&one, &Arc::new(watch::Sender::new(false)));
    let response = two.request(NodeId(1), kafka(b"hello"), LONG).await.unwrap();
    assert_eq!(response, Part::Kafka(Bytes::from_static(b"hello")));

    let client = Origin::client(Tenures::default().current());
    let given_up = async { two.leases().ticket(NodeId(1)).unwrap().id() };
    let late = PeerRequest {
        ticket: Some(client.clone().scope(given_up).await),
        request: Some(kafka(b"hello")),
    };
    client.wait_for_fences().await;
    let refused = one.respond(NodeId(2), late).map(drop).unwrap_err();
    assert!(refused.message().contains("revoked"), "{refused}");
}

/// A request of a newer version is refused, so that the caller knows that it had no effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_requests_are_refused() {
    let cluster = RaftCluster::formed(1, still(), None).await;
    let unknown = forward(&cluster, 1).respond(NodeId(2), PeerRequest::default());
    let refused = crate::peer::PeerError::from(unknown.map(drop).unwrap_err());
    assert!(matches!(ForwardError::from(refused), ForwardError::NotSent(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_waits_for_a_leader_transfer() {
    let cluster = RaftCluster::formed(3, config(), None).await;
    // On a busy machine, a transfer may fail.
    for number in 0..10 {
        let (leader, _) = cluster.led().await;
        let forward = forward(&cluster, leader);
        let submit = async { forward.submit(RANGE, command(number, 0), soon()).await?.await };
        let ((), outcome) = tokio::join!(handing_over(&cluster, leader, leader % 3 + 1), submit);
        if outcome.is_ok() && cluster.led().await.0 != leader {
            return;
        }
    }
    panic!("the command was refused in each transfer");
}
