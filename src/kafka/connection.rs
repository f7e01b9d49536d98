//! One client connection: reads requests and responds to them in order.
//!
//! ```text
//!   reading:   socket -> frame -> request --(bounded queue)--+
//!   responding:         +------------------------------------+
//!                       v
//!             waiting -> running -> pending (front first) -> socket
//! ```
//!
//! Reading and responding run in one task. A produce moves from `running` to `pending` once its batches are submitted,
//! so that the next produce can run. Its response is sent later, in order. Any other request runs only when nothing
//! before it is pending, as in Kafka, where a connection runs one request at a time.
//!
//! A producer with `acks=0` may disconnect as soon as it has sent its requests. They still run to their end.
//!
//! The user is determined when a request starts to run, so requests pipelined behind an authentication run as the new
//! user. If the store requires authentication, requests are read one at a time until the client has authenticated.

use super::call::{KafkaCall, KafkaContext, KafkaPeer};
use super::dispatch::{self, RequestProgress};
use super::frame::{FrameError, FrameReader};
use super::guard::{Checked, Head, header_rest};
use super::handlers::produce;
use super::response::{KafkaResponse, RequestError};
use super::table::Api;
use super::write;
use auth::Subject;
use bytes::{Bytes, BytesMut};
use cluster::lease::Origin;
use connections::{BytePermit, BytePool, ConnectionActivity, ReceiveBuffer};
use connections::{RequestMemoryGuard, ResponseReservation, write_alongside};
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use metrics::Timer;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// Responses that are ready are combined into one write to the socket, until it has at least this many bytes.
const WRITE_BATCH: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum KafkaEnd {
    /// The input ended, or a frame was invalid.
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Refused(#[from] RequestError),
    #[error("writing failed: {0}")]
    Write(#[from] io::Error),
    #[error("the node is stopping")]
    Stopping,
}

/// Resources of a request, held until its response is written.
struct RequestResources {
    permit: BytePermit,
    timed: Option<Timer>,
    _ahead: Option<OwnedSemaphorePermit>,
    counted: Option<RequestMemoryGuard>,
    reservation: Option<Arc<ResponseReservation>>,
    /// Whether the request is a produce with `acks=0`.
    is_unacknowledged: bool,
}

/// A request with a decoded header.
struct Request {
    call: KafkaCall,
    body: Bytes,
    /// The result of checking all lengths and counts in the body against the bytes received (`guard.rs`).
    checked: Result<Checked, RequestError>,
    hold: RequestResources,
    /// The body is a SASL token without a request header.
    bare_token: bool,
    /// Set if the connection must not read its next frame until this request has run, as during authentication.
    /// Dropping the sender lets reading continue.
    running: Option<oneshot::Sender<()>>,
}

enum Arrival {
    Request(Box<Request>),
    /// A response that is ready without running a request handler.
    Responded(KafkaResponse, Option<Box<RequestResources>>),
}

enum Slot {
    Ready(Option<KafkaResponse>),
    Later(BoxFuture<'static, KafkaResponse>),
}

type Pending = (Slot, Option<RequestResources>);

pub(crate) async fn serve<R, S>(
    mut source: R,
    sink: S,
    buffer: ReceiveBuffer<'_>,
    shared: Arc<KafkaContext>,
    peer: Arc<KafkaPeer>,
    activity: Arc<ConnectionActivity>,
) -> KafkaEnd
where
    R: AsyncRead + Unpin + Send,
    S: AsyncWrite + Unpin + Send,
{
    let (queue, arrivals) = mpsc::channel(shared.config.pipeline.max(1));
    let mut pipeline = ResponsePipeline {
        arrivals,
        sink,
        peer: peer.clone(),
        activity: activity.clone(),
        max_pending: shared.config.pipeline.max(1),
        pending: VecDeque::new(),
        running: None,
        waiting: None,
        is_running_unacknowledged: false,
        has_stopped_responding: false,
    };
    let drain = shared.config.port.drain;
    let mut responding = Box::pin(pipeline.run());
    let origin = Origin::current();
    let reading = async {
        tokio::select! {
            biased;
            () = shared.stopping.cancelled() => KafkaEnd::Stopping,
            () = origin.tenure_ended() => RequestError::Late.into(),
            error = read(&mut source, buffer, &shared, &peer, &activity, queue) => {
                activity.input_ended();
                peer.disconnected.cancel();
                error.into()
            }
        }
    };
    let ended = tokio::select! {
        biased;
        () = peer.ended.cancelled() => return RequestError::UserChanged.into(),
        ended = &mut responding => return ended.err().unwrap_or(KafkaEnd::Stopping),
        ended = reading => ended,
    };
    // No more requests are read. Those that were already read still get their responses, for at most `drain`.
    let is_stopping = matches!(ended, KafkaEnd::Stopping);
    let watching = async {
        if is_stopping {
            // A load balancer cuts the connections of a member that has closed its ports. The requests in flight must
            // learn of that at once, because their client goes on elsewhere. A failed read is a disconnect too.
            let _ = tokio::io::copy(&mut source, &mut tokio::io::sink()).await;
            activity.input_ended();
        }
        std::future::pending().await
    };
    let draining = async {
        tokio::select! {
            biased;
            never = watching => never,
            responded = responding => responded,
        }
    };
    let drained = tokio::time::timeout(drain, draining).await;
    if matches!(ended, KafkaEnd::Frame(_)) && matches!(drained, Err(_) | Ok(Err(KafkaEnd::Write(_)))) {
        return Box::pin(pipeline.finish_unacknowledged()).await.err().unwrap_or(ended);
    }
    match drained {
        Ok(Err(error)) => error,
        _ => ended,
    }
}

/// Returns the client's shares of two memory pools: for requests that are still arriving, and for complete requests.
fn request_memory(shared: &KafkaContext, peer: &KafkaPeer) -> [BytePool; 2] {
    let holder = shared
        .auth
        .quota_holder(&peer.authentication.subject(), peer.remote.ip());
    [shared.arriving.for_holder(holder), shared.memory.for_holder(holder)]
}

/// Reads requests and queues them until the stream ends.
async fn read<R: AsyncRead + Unpin>(
    source: &mut R,
    mut buffer: ReceiveBuffer<'_>,
    shared: &Arc<KafkaContext>,
    peer: &Arc<KafkaPeer>,
    activity: &Arc<ConnectionActivity>,
    queue: mpsc::Sender<Arrival>,
) -> FrameError {
    let mut frames = FrameReader::new(shared.buffers.clone());
    let budget = u32::try_from(shared.config.pipeline_bytes.max(1)).unwrap_or(u32::MAX);
    let ahead = Arc::new(Semaphore::new(budget as usize));
    let [mut arriving, mut memory] = request_memory(shared, peer);
    loop {
        if !activity.is_admitted() && shared.is_authenticated(peer) {
            activity.admit();
        }
        let limit = shared.frame_limit(peer);
        let frame = match frames.next(source, limit, &arriving, &memory, activity).await {
            Ok(frame) => frame,
            Err(error) => {
                if matches!(error, FrameError::Length { .. } | FrameError::Cut) {
                    peer.meter.count_request(0, false);
                    peer.meter.count_error(&error.to_string());
                }
                return error;
            }
        };
        activity.request_arrived();
        // `budget` limits the total bytes of the connection's requests that have no response yet. Count a larger frame
        // as exactly `budget` bytes, so that it can proceed once all earlier requests are finished.
        let size = u32::try_from(frame.bytes.len()).unwrap_or(u32::MAX).min(budget);
        let hold = RequestResources {
            permit: frame.permit,
            timed: None,
            counted: None,
            reservation: None,
            is_unacknowledged: false,
            _ahead: activity
                .watching_disconnect(ahead.clone().acquire_many_owned(size))
                .await
                .ok(),
        };
        let mut throttle = Duration::ZERO;
        let received = size_of::<i32>() + frame.bytes.len();
        let decoded = decode_header(frame.bytes, hold, shared, peer);
        peer.meter.count_request(received, !activity.is_admitted());
        let opened = decoded.and_then(|mut arrival| {
            if let Arrival::Request(request) = &mut arrival {
                peer.redirects.note_request(request.call.correlation);
                request.call.charge_arrival(request.body.len())?;
                throttle = request.call.throttle;
            }
            Ok(arrival)
        });
        let mut arrival = opened.unwrap_or_else(|refusal| Arrival::Responded(KafkaResponse::Close(refusal), None));
        // `dispatch::check` may wait for the memory to decode this request. Call it before reading the next frame, or
        // that frame could take the memory.
        if let Arrival::Request(request) = &mut arrival
            && !request.bare_token
        {
            request.checked = dispatch::check(&request.call, &request.body, &mut request.hold.permit).await;
            request.hold.counted = Some(activity.hold_request(request.hold.permit.bytes()));
        }
        let last = matches!(arrival, Arrival::Responded(KafkaResponse::Close(_), _));
        let done = match &mut arrival {
            // After a SASL request, or any request of an unauthenticated client, stop reading until the request has
            // run. Authentication determines how the next frame is read, and how large it may be.
            Arrival::Request(request)
                if matches!(request.call.api.key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
                    || !shared.is_authenticated(peer) =>
            {
                let (running, done) = oneshot::channel();
                request.running = Some(running);
                Some(done)
            }
            _ => None,
        };
        if activity.watching_disconnect(queue.send(arrival)).await.is_err() || last {
            // The connection is about to close, so read nothing more. Wait here until the code that writes the
            // responses closes it.
            std::future::pending::<()>().await;
        }
        if let Some(done) = done {
            // Wait until the request has run. Its end is signalled by dropping the channel's sender, so the error is
            // expected.
            let _ = done.await;
            if peer.authentication.is_user() {
                peer.meter.set_subject(&peer.authentication.subject());
            }
            [arriving, memory] = request_memory(shared, peer);
            // If the user has too many connections, close this one instead of failing its authentication. Clients give
            // up after a failed authentication, but they connect again after a close.
            if let Err(full) = activity
                .share
                .charge_to(shared.auth.account(&peer.authentication.subject()))
            {
                activity.request_arrived();
                // Ignore a failed send: the connection is then closing anyway.
                let _ = queue
                    .send(Arrival::Responded(KafkaResponse::Close(full.into()), None))
                    .await;
                std::future::pending::<()>().await;
            }
        }
        buffer.note_request(size as usize, throttle);
        if !throttle.is_zero() {
            activity.throttle(throttle).await;
        }
    }
}

/// Decodes the request header by hand, because the Kafka codec library panics on short frames.
fn decode_header(
    frame: Bytes,
    mut hold: RequestResources,
    shared: &Arc<KafkaContext>,
    peer: &Arc<KafkaPeer>,
) -> Result<Arrival, RequestError> {
    let bare_token = peer.authentication.awaits_token();
    let request = |api, version, correlation, client_id, body, hold| {
        let call = KafkaCall {
            arrived: tokio::time::Instant::now(),
            shared: shared.clone(),
            peer: peer.clone(),
            subject: Subject::Anonymous,
            api,
            version,
            correlation,
            client_id,
            throttle: Duration::ZERO,
            is_forwarded: false,
            is_repaired: false,
            refused: None,
            reservation: Arc::default(),
        };
        Arrival::Request(Box::new(Request {
            call,
            body,
            checked: Ok(Checked::default()),
            hold,
            bare_token,
            running: None,
        }))
    };
    if bare_token {
        // After a handshake of version 0, the frame is a SASL token without a header.
        let api = Api::of(ApiKey::SaslAuthenticate as i16).ok_or(RequestError::NoHeader)?;
        return Ok(request(api, 0, 0, None, frame, hold));
    }
    let head = Head::read(&frame).ok_or(RequestError::NoHeader)?;
    let not_served = RequestError::NotServed {
        key: head.key,
        version: head.version,
    };
    let api = Api::of(head.key).ok_or_else(|| not_served.clone())?;
    let durations = &shared.metrics.request_seconds;
    hold.timed = Some(Timer::new(durations.get_or_create_owned(&[("api", api.name())])));
    if !api.decodes(head.version) {
        // KIP-511: ApiVersions gets a response even in an unknown version. Its body is not decoded then.
        return match api.key {
            ApiKey::ApiVersions => {
                let response = dispatch::unsupported_api_versions(&shared.metrics, api, head.correlation)?;
                Ok(Arrival::Responded(KafkaResponse::Whole(response), Some(Box::new(hold))))
            }
            key if (0..api.decoded_from).contains(&head.version) => {
                let (client_id, _) = header_rest(api, head.version, &frame).unwrap_or_default();
                let client_id = &frame[client_id.unwrap_or_default()];
                shared.old_clients.refused(client_id, peer.remote, key, head.version);
                Err(not_served)
            }
            _ => Err(not_served),
        };
    }
    let (client_id, body) = header_rest(api, head.version, &frame)
        .map_err(|invalid| RequestError::undecodable("", api, head.version, invalid))?;
    // The client id is for logs only, so invalid UTF-8 is accepted.
    let client_id = client_id.map(|at| {
        StrBytes::from_utf8(frame.slice(at.clone()))
            .unwrap_or_else(|_| StrBytes::from_string(String::from_utf8_lossy(&frame[at]).into_owned()))
    });
    peer.meter.set_client_id(client_id.as_deref().unwrap_or_default());
    let body = frame.slice(body..);
    hold.is_unacknowledged = api.key == ApiKey::Produce && produce::is_unacknowledged(api, head.version, &body);
    Ok(request(api, head.version, head.correlation, client_id, body, hold))
}

/// The responding half of a connection: runs requests, and writes their responses in order.
struct ResponsePipeline<S> {
    arrivals: mpsc::Receiver<Arrival>,
    sink: S,
    peer: Arc<KafkaPeer>,
    activity: Arc<ConnectionActivity>,
    max_pending: usize,
    pending: VecDeque<Pending>,
    running: Option<BoxFuture<'static, Pending>>,
    waiting: Option<Box<Request>>,
    /// Whether `running` is a produce with `acks=0`.
    is_running_unacknowledged: bool,
    /// Whether the requests that expect a response are dropped.
    has_stopped_responding: bool,
}

impl<S: AsyncWrite + Unpin + Send> ResponsePipeline<S> {
    /// Drops the requests that expect a response, and runs the others to their end. The input must have ended.
    async fn finish_unacknowledged(&mut self) -> Result<(), KafkaEnd> {
        self.has_stopped_responding = true;
        self.pending
            .retain(|(_, hold)| hold.as_ref().is_some_and(|hold| hold.is_unacknowledged));
        self.running.take_if(|_| !self.is_running_unacknowledged);
        self.waiting.take_if(|request| !request.hold.is_unacknowledged);
        self.activity.write_done();
        self.run().await
    }

    async fn run(&mut self) -> Result<(), KafkaEnd> {
        let mut open = true;
        loop {
            if self.running.is_none() {
                let free = self.pending.is_empty();
                let next = self.waiting.take_if(|r| free || r.call.api.key == ApiKey::Produce);
                self.activity
                    .set_long_poll(next.as_ref().is_some_and(|r| r.call.api.key != ApiKey::Produce));
                self.is_running_unacknowledged = next.as_ref().is_some_and(|r| r.hold.is_unacknowledged);
                self.running = next.map(|request| start(request).boxed());
            }
            let more =
                open && self.running.is_none() && self.waiting.is_none() && self.pending.len() < self.max_pending;
            tokio::select! {
                biased;
                response = front(&mut self.pending), if !self.pending.is_empty() => {
                    let mut running = self.running.take();
                    let work = OptionFuture::from(running.as_mut());
                    let (written, slot) = write_alongside(self.write(response), work).await;
                    match slot.flatten() {
                        Some(slot) => self.pending.push_back(slot),
                        None => self.running = running,
                    }
                    written?;
                }
                Some(slot) = OptionFuture::from(self.running.as_mut()) => {
                    self.running = None;
                    self.pending.push_back(slot);
                }
                arrival = self.arrivals.recv(), if more => match arrival {
                    Some(Arrival::Request(request)) if request.hold.is_unacknowledged => self.waiting = Some(request),
                    Some(_) if self.has_stopped_responding => {}
                    Some(Arrival::Request(request)) => self.waiting = Some(request),
                    Some(Arrival::Responded(response, hold)) => {
                        self.pending.push_back((Slot::Ready(Some(response)), hold.map(|hold| *hold)));
                    }
                    None => open = false,
                },
                else => return Ok(()),
            }
        }
    }

    async fn send(&mut self, bytes: BytesMut) -> io::Result<()> {
        Origin::current().wait_for_fences().await;
        self.peer.meter.count_sent(bytes.len());
        write::write_buffer(&mut self.sink, bytes, &self.activity).await
    }

    /// Writes `response`, which is at the front of the queue, together with the completed responses that directly
    /// follow it.
    async fn write(&mut self, response: KafkaResponse) -> Result<(), KafkaEnd> {
        let mut next = Some(response);
        while let Some(response) = next.take() {
            let memory = self
                .pending
                .front()
                .and_then(|(_, hold)| hold.as_ref()?.reservation.as_ref());
            self.activity
                .set_write_memory(memory.map_or(0, |memory| memory.shared_bytes()));
            match response {
                KafkaResponse::Whole(mut bytes) => {
                    let mut done = SmallVec::<_, 1>::from([self.pending.pop_front()]);
                    while bytes.len() < WRITE_BATCH && next.is_none() && !self.pending.is_empty() {
                        match front(&mut self.pending).now_or_never() {
                            Some(KafkaResponse::Whole(more)) => {
                                bytes.extend_from_slice(&more);
                                done.push(self.pending.pop_front());
                            }
                            Some(other) => next = Some(other),
                            None => break,
                        }
                    }
                    self.send(bytes).await?;
                    done.iter().for_each(|_| self.activity.request_completed());
                }
                KafkaResponse::Pieces(pieces, permit) => {
                    let _done = self.pending.pop_front();
                    self.activity.set_write_memory(permit.bytes());
                    self.peer
                        .meter
                        .count_sent(pieces.iter().map(|piece| piece.size()).sum());
                    write::pieces(&mut self.sink, pieces, &self.activity).await?;
                    self.activity.request_completed();
                }
                KafkaResponse::Nothing => {
                    self.pending.pop_front();
                    self.activity.request_completed();
                }
                KafkaResponse::Last(bytes, refusal) => {
                    self.send(bytes).await?;
                    return Err(refusal.into());
                }
                KafkaResponse::Close(refusal) => {
                    self.peer.meter.count_error(&refusal.to_string());
                    return Err(refusal.into());
                }
            }
        }
        Ok(())
    }
}

/// Waits until the response of the oldest pending request is ready. The request stays in `pending` until its response
/// is written.
fn front(pending: &mut VecDeque<Pending>) -> impl Future<Output = KafkaResponse> + '_ {
    poll_fn(|cx| match pending.front_mut() {
        Some((slot, _)) => {
            let response = match slot {
                Slot::Later(response) => Some(ready!(response.poll_unpin(cx))),
                Slot::Ready(response) => response.take(),
            };
            *slot = Slot::Ready(None);
            Poll::Ready(response.unwrap_or(KafkaResponse::Nothing))
        }
        None => Poll::Pending,
    })
}

async fn start(request: Box<Request>) -> Pending {
    let Request {
        mut call,
        body,
        checked,
        mut hold,
        bare_token,
        running: _running,
    } = *request;
    if let Err(lags) = call.shared.auth.wait_for_permissions().await {
        return (Slot::Ready(Some(KafkaResponse::Close(lags.into()))), Some(hold));
    }
    // Refuse the request if its client may have given up and continued at another member. Raft proposals check this
    // too, but group requests change the coordinator's memory without a proposal.
    let origin = Origin::current();
    if origin.is_late() {
        if origin.unacknowledged().is_late() {
            return (Slot::Ready(Some(KafkaResponse::Close(RequestError::Late))), Some(hold));
        }
        // The client has disconnected. Skip only this request, because produces with `acks=0` may follow it.
        if !hold.is_unacknowledged {
            return (Slot::Ready(None), Some(hold));
        }
    }
    // Produce and Fetch need no memory reservation here. A produce's response only lists the partitions of its request,
    // and a fetch reserves its own memory.
    if !matches!(call.api.key, ApiKey::Produce | ApiKey::Fetch) {
        call.reservation = call
            .shared
            .new_reservation(&call.peer.authentication.subject(), call.peer.remote);
        hold.reservation = Some(call.reservation.clone());
    }
    let done = if bare_token {
        dispatch::bare_token(call, body).await.map(RequestProgress::Responded)
    } else {
        dispatch::execute(call, body, checked).await
    };
    let slot = match done {
        Ok(RequestProgress::Responded(response)) => Slot::Ready(Some(response)),
        Ok(RequestProgress::Submitted(response)) => Slot::Later(response),
        Err(refusal) => Slot::Ready(Some(KafkaResponse::Close(refusal))),
    };
    (slot, Some(hold))
}
