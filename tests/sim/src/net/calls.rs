//! Calls on their way.

use super::body::{Arriving, Piece};
use super::lag::withholds;
use super::ways::SILENCE;
use super::{Inner, Net, broken, respond};
use bytes::Bytes;
use cluster::peer::Class;
use http_body::Frame;
use rand::RngExt;
use storage::ids::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;

/// The most bytes of a piece that is not large.
const PACKET_BYTES: usize = 1400;

/// A call that is not over.
pub struct Call {
    pub from: NodeId,
    pub to: NodeId,
    class: Class,
    path: String,
    request: Option<Request>,
    /// What has been sent of a request that may come twice.
    again: Option<(Request, Vec<Bytes>)>,
    head: Option<oneshot::Sender<Result<Head, Status>>>,
    ask: Option<mpsc::UnboundedSender<Piece>>,
    requested: Option<mpsc::UnboundedReceiver<Piece>>,
    response: Option<mpsc::UnboundedSender<Piece>>,
    task: Option<AbortHandle>,
    pump: Option<AbortHandle>,
    /// When the last piece of each direction comes.
    last: [u64; 2],
    /// True if the call is lost, and will never get a response.
    pub lost: bool,
    /// The events that wait for its [`Event::Resume`].
    pub stuck: Option<Vec<Event>>,
}

impl Call {
    pub fn is_cancelled(&self) -> bool {
        self.response.is_none()
    }
}

/// The head of a request, which can be copied.
#[derive(Clone)]
struct Request {
    method: http::Method,
    uri: http::Uri,
    version: http::Version,
    headers: http::HeaderMap,
}

impl Request {
    fn new(parts: &http::request::Parts) -> Self {
        Self {
            method: parts.method.clone(),
            uri: parts.uri.clone(),
            version: parts.version,
            headers: parts.headers.clone(),
        }
    }

    fn with(self, body: Body) -> http::Request<Body> {
        let mut request = http::Request::new(body);
        *request.method_mut() = self.method;
        *request.uri_mut() = self.uri;
        *request.version_mut() = self.version;
        *request.headers_mut() = self.headers;
        request
    }
}

/// The head of a response.
pub struct Head {
    pub status: http::StatusCode,
    pub headers: http::HeaderMap,
}

/// What the caller holds of a call.
pub struct Begun {
    pub call: u64,
    pub head: oneshot::Receiver<Result<Head, Status>>,
    pub response: mpsc::UnboundedReceiver<Piece>,
}

/// What comes to one end of a call.
pub enum Event {
    Open {
        call: u64,
    },
    RequestPiece {
        call: u64,
        piece: Option<Frame<Bytes>>,
    },
    Head {
        call: u64,
        head: Head,
    },
    ResponsePiece {
        call: u64,
        piece: Option<Frame<Bytes>>,
    },
    /// The caller no longer waits.
    Cancel {
        call: u64,
    },
    /// The connection broke.
    Break {
        call: u64,
    },
    /// A stuck call goes on.
    Resume {
        call: u64,
    },
    /// A request comes once more.
    Twice {
        to: NodeId,
        request: http::Request<Body>,
    },
}

impl Event {
    pub fn call(&self) -> Option<u64> {
        match self {
            Self::Open { call }
            | Self::RequestPiece { call, .. }
            | Self::Head { call, .. }
            | Self::ResponsePiece { call, .. }
            | Self::Cancel { call }
            | Self::Resume { call }
            | Self::Break { call } => Some(*call),
            Self::Twice { .. } => None,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::RequestPiece { piece: Some(piece), .. } | Self::ResponsePiece { piece: Some(piece), .. } => {
                piece.data_ref().map_or(0, Bytes::len)
            }
            _ => 0,
        }
    }

    /// 0: to who is called, 1: to the caller.
    fn direction(&self) -> usize {
        match self {
            Self::Open { .. }
            | Self::RequestPiece { .. }
            | Self::Cancel { .. }
            | Self::Resume { .. }
            | Self::Twice { .. } => 0,
            Self::Head { .. } | Self::ResponsePiece { .. } | Self::Break { .. } => 1,
        }
    }
}

/// Whether a request of this kind may come twice: those that nothing keeps in order.
fn may_come_twice(path: &str) -> bool {
    ["/Vote", "/PreVote", "/TransferLeader"]
        .iter()
        .any(|kind| path.ends_with(kind))
}

impl Inner {
    /// A node calls another.
    pub fn begin(
        &mut self,
        from: NodeId,
        life: u64,
        to: NodeId,
        class: Class,
        parts: &http::request::Parts,
    ) -> Result<Begun, Status> {
        if self.lives.get(&from) != Some(&life) {
            return Err(broken());
        }
        let (head, head_comes) = oneshot::channel();
        let (ask, requested) = mpsc::unbounded_channel();
        let (response, response_arrives) = mpsc::unbounded_channel();
        let call = self.next;
        self.next += 1;
        let path = parts.uri.path().to_owned();
        let request = Request::new(parts);
        let twice = may_come_twice(&path) && self.random.random_bool(self.weather.twice);
        let lost = self.random.random_bool(self.weather.loss);
        self.trace.note(
            self.now,
            format_args!(
                "call {call} {}->{} {class:?} {path}{}",
                from.0,
                to.0,
                if lost { " lost" } else { "" }
            ),
        );
        let begun = Call {
            from,
            to,
            class,
            path,
            again: twice.then(|| (request.clone(), Vec::new())),
            request: Some(request),
            head: Some(head),
            ask: Some(ask),
            requested: Some(requested),
            response: Some(response),
            task: None,
            pump: None,
            last: [0; 2],
            lost,
            stuck: None,
        };
        self.calls.insert(call, begun);
        self.send(Event::Open { call });
        if lost {
            // Nothing is lost of a connection but with it.
            self.sent += 1;
            self.queue
                .insert((self.now + SILENCE, self.sent), Event::Break { call });
        }
        Ok(Begun {
            call,
            head: head_comes,
            response: response_arrives,
        })
    }

    pub fn pumped_by(&mut self, call: u64, pump: AbortHandle) {
        match self.calls.get_mut(&call) {
            Some(call) => call.pump = Some(pump),
            None => pump.abort(),
        }
    }

    /// Puts an event on its way.
    pub fn send(&mut self, event: Event) {
        let delay = self.delay();
        let direction = event.direction();
        let Some(call) = event.call().and_then(|id| self.calls.get_mut(&id)) else {
            return;
        };
        if call.lost && !matches!(event, Event::Cancel { .. } | Event::Break { .. }) {
            return;
        }
        let way = [(call.from, call.to), (call.to, call.from)][direction];
        let is_dropped = self.ways.get(&way).is_some_and(|way| way.drops_large) && event.bytes() > PACKET_BYTES
            || self
                .ways
                .get(&(call.from, call.to))
                .is_some_and(|way| way.drops_connections)
            || self
                .lags
                .get(&call.to)
                .is_some_and(|lag| withholds(*lag, &call.path, &event));
        if let Some(id) = event.call().filter(|_| is_dropped) {
            call.lost = true;
            self.sent += 1;
            self.queue
                .insert((self.now + SILENCE, self.sent), Event::Break { call: id });
            return;
        }
        if let (Event::RequestPiece { piece, .. }, Some((request, pieces))) = (&event, &mut call.again) {
            match piece.as_ref().map(Frame::data_ref) {
                Some(data) => pieces.extend(data.cloned()),
                None => {
                    let (send, come) = mpsc::unbounded_channel();
                    for piece in pieces.drain(..) {
                        let _ = send.send(Ok(Frame::data(piece)));
                    }
                    let request = request.clone().with(Body::new(Arriving::new(come, None)));
                    let to = call.to;
                    let at = self.now + 3 * delay + 20;
                    self.sent += 1;
                    self.queue.insert((at, self.sent), Event::Twice { to, request });
                }
            }
        }
        let left = self
            .ways
            .get_mut(&way)
            .map_or(self.now, |way| way.transmit(self.now, event.bytes()));
        let left = self.uplinks.get_mut(&way.0).map_or(left, |uplink| {
            uplink.transmit(self.now, (call.from, call.to, call.class), event.bytes())
        });
        let at = (left + delay).max(call.last[direction]);
        call.last[direction] = at;
        self.sent += 1;
        self.queue.insert((at, self.sent), event);
    }

    /// An event has arrived, unless its way is held.
    pub fn come(&mut self, event: Event, net: &Net) {
        let id = match event {
            Event::Twice { to, request } => {
                self.trace
                    .note(self.now, format_args!("twice {} {}", to.0, request.uri().path()));
                if let Some(port) = self.ports.get(&to) {
                    port.runtime.spawn(port.responses.clone().respond(request));
                }
                return;
            }
            Event::Resume { call } => return self.resume(call, net),
            ref event => event.call().unwrap_or_default(),
        };
        let Some(call) = self.calls.get_mut(&id) else { return };
        if let Some(stuck) = &mut call.stuck
            && !matches!(event, Event::Break { .. })
        {
            return stuck.push(event);
        }
        let way = match event.direction() {
            0 => (call.from, call.to),
            _ => (call.to, call.from),
        };
        if let Some(way) = self.ways.get_mut(&way).filter(|way| way.is_held())
            && !matches!(event, Event::Break { .. })
        {
            way.keep(event);
            return;
        }
        match event {
            Event::Open { .. } => self.open_call(id, net),
            Event::RequestPiece { piece, .. } => {
                let len = piece.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len);
                self.trace.note(self.now, format_args!("ask {id} {len}"));
                match piece {
                    // Ignore a failed send: the handler may have stopped reading the request.
                    Some(piece) => drop(call.ask.as_ref().map(|ask| ask.send(Ok(piece)))),
                    None => call.ask = None,
                }
            }
            Event::Head { head, .. } => {
                if let Some(waits) = call.head.take() {
                    let _ = waits.send(Ok(head));
                }
            }
            Event::ResponsePiece { piece, .. } => {
                let len = piece.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len);
                self.trace.note(self.now, format_args!("response {id} {len}"));
                match piece {
                    Some(piece) => drop(call.response.as_ref().map(|response| response.send(Ok(piece)))),
                    None => self.over(id),
                }
            }
            Event::Cancel { .. } => self.over(id),
            Event::Break { .. } => self.break_call(id),
            Event::Twice { .. } | Event::Resume { .. } => {}
        }
    }

    fn resume(&mut self, id: u64, net: &Net) {
        for event in self
            .calls
            .get_mut(&id)
            .and_then(|call| call.stuck.take())
            .unwrap_or_default()
        {
            match event {
                // It is in a later packet, so the request runs first.
                Event::Cancel { .. } => self.send(event),
                _ => self.come(event, net),
            }
        }
    }

    fn open_call(&mut self, id: u64, net: &Net) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let (Some(request), Some(requested)) = (call.request.take(), call.requested.take()) else {
            return;
        };
        match self.ports.get(&call.to) {
            Some(port) => {
                let request = request.with(Body::new(Arriving::new(requested, None)));
                let response = respond(net.clone(), id, port.responses.clone(), request);
                call.task = Some(port.runtime.spawn(response).abort_handle());
            }
            // No node listens there.
            None => self.send(Event::Break { call: id }),
        }
    }

    /// The caller waits no more.
    pub fn cancel(&mut self, id: u64) {
        if let Some(call) = self.calls.get_mut(&id) {
            call.head = None;
            call.response = None;
            if let Some(pump) = call.pump.take() {
                pump.abort();
            }
            self.send(Event::Cancel { call: id });
        }
    }

    fn over(&mut self, id: u64) {
        if let Some(call) = self.calls.remove(&id) {
            [call.task, call.pump].iter().flatten().for_each(AbortHandle::abort);
        }
    }

    /// Both ends learn that the connection is gone.
    pub fn break_call(&mut self, id: u64) {
        let Some(mut call) = self.calls.remove(&id) else { return };
        self.trace.note(self.now, format_args!("break {id} {}", call.path));
        [call.task.take(), call.pump.take()]
            .iter()
            .flatten()
            .for_each(AbortHandle::abort);
        if let Some(head) = call.head.take() {
            let _ = head.send(Err(broken()));
        }
        if let Some(response) = call.response.take() {
            let _ = response.send(Err(broken()));
        }
    }

    /// A node is gone, and with it the calls to and from it. The other side of each call notices now or later.
    pub fn lose_calls(&mut self, node: NodeId, silent: bool) {
        let touched = |call: &Call| call.from == node || call.to == node;
        let ids: Vec<u64> = self
            .calls
            .iter()
            .filter(|(_, call)| touched(call))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            let delay = if silent {
                self.random.random_range(1000..5000)
            } else {
                self.delay()
            };
            let Some(call) = self.calls.get_mut(&id) else { continue };
            call.lost = true;
            if call.from == node {
                self.over(id);
            } else {
                if let Some(task) = call.task.take() {
                    task.abort();
                }
                self.sent += 1;
                self.queue
                    .insert((self.now + delay, self.sent), Event::Break { call: id });
            }
        }
    }
}
