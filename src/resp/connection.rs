//! One client connection: reads commands and replies to them in order.
//!
//! ```text
//!   socket -> buffer -> decoder -> command --XADD--> submitted: its order is fixed --+--> pending (front first) -> out -> socket
//!                                      \--other--> run once nothing is pending -------+
//! ```
//!
//! XADDs are pipelined, and those that arrive together are submitted together. Any other command runs only when all
//! earlier commands have completed, so that it sees their effects.

use super::call::{RespContext, RespPeer, RespSession};
use super::command_metrics::count_done;
use super::contract::LOADS_AND_STORES;
use super::decode::{Command, CommandDecoder, ProtocolError};
use super::dispatch::{self, CommandDuration, Request};
use super::errors::RespError;
use super::reply::Reply;
use super::table::CommandKind;
use super::transaction::Transaction;
use super::write::{Xadd, append};
use bytes::{BufMut, BytesMut};
use cluster::catalog::QuotaKind;
use cluster::lease::Origin;
use connections::{BytePermit, ConnectionActivity, TooManyConnections, TrackedStream, send_last, write_alongside};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Instant;
use tls::ClientStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::task::{unconstrained, yield_now};

/// A connection may buffer this many bytes of input without acquiring memory from the port's budget for requests.
pub(super) const READ_AHEAD_BYTES: usize = 8 << 10;
/// XADDs are submitted together, up to this many bytes. A read of one entry loads its whole batch.
const GATHER_BYTES: usize = 32 << 10;
/// And up to this many commands, during which no other task runs on the thread.
const GATHER_COMMANDS: usize = 256;
/// Completed replies are written together, up to this many bytes.
const WRITE_BATCH_BYTES: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RespEnd {
    /// The client disconnected between two commands, or sent QUIT.
    #[error("closed by the client")]
    Closed,
    #[error(transparent)]
    Malformed(ProtocolError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the user was changed since it authenticated")]
    Revoked,
    #[error(transparent)]
    TooManyConnections(TooManyConnections),
    #[error("the node is stopping")]
    Stopping,
    #[error("the connection's commands may be stale")]
    Late,
}

/// XADDs that are checked, but not submitted yet. The connection submits them before it waits for anything.
#[derive(Default)]
struct Gathered {
    commands: Vec<Xadd>,
    running: Vec<(CommandStart, BytePermit)>,
    bytes: usize,
}

/// XADDs that were submitted together, and are in flight.
struct PendingAppend {
    replies: BoxFuture<'static, Vec<Reply>>,
    running: Vec<(CommandStart, BytePermit)>,
}

/// Which command is running and when it started, for the metrics.
struct CommandStart {
    number: usize,
    since: Instant,
}

pub(crate) async fn serve(
    stream: TrackedStream<&mut ClientStream>,
    peer: &RespPeer,
    activity: Arc<ConnectionActivity>,
) -> RespEnd {
    let session = RespSession {
        number: peer.shared.clients.fetch_add(1, Relaxed) + 1,
        ..RespSession::default()
    };
    let connection = RespConnection {
        stream,
        activity,
        session,
        decoder: CommandDecoder::default(),
        buffer: BytesMut::new(),
        buffer_size: READ_AHEAD_BYTES,
        part: BytePermit::default(),
        gathered: Gathered::default(),
        pending: VecDeque::new(),
        out: Vec::new(),
        refusal: None,
        shared: &peer.shared,
        peer,
    };
    let end = tokio::select! {
        biased;
        () = peer.ended() => RespEnd::Revoked,
        ended = peer.work.scope(connection.run()) => ended.unwrap_or_else(RespEnd::Io),
    };
    // A command that got no reply is charged too.
    peer.charge();
    end
}

struct RespConnection<'s> {
    stream: TrackedStream<&'s mut ClientStream>,
    shared: &'s RespContext,
    peer: &'s RespPeer,
    activity: Arc<ConnectionActivity>,
    session: RespSession,
    decoder: CommandDecoder,
    /// Received bytes that are not a complete command yet.
    buffer: BytesMut,
    /// How many bytes the input buffer may currently hold. When the buffer is full, the connection acquires memory
    /// permits for the growth, and then doubles this limit.
    buffer_size: usize,
    /// Memory permits for the part of `buffer` beyond [`READ_AHEAD_BYTES`].
    part: BytePermit,
    gathered: Gathered,
    pending: VecDeque<PendingAppend>,
    out: Vec<u8>,
    /// Set if the connection closes because its newly authenticated user already has too many connections.
    refusal: Option<TooManyConnections>,
}

impl RespConnection<'_> {
    async fn run(mut self) -> io::Result<RespEnd> {
        let max_pending = self.shared.config.pipeline.max(1);
        let origin = Origin::current();
        let mut tenure_ended = pin!(origin.tenure_ended());
        loop {
            while self.pending.len() < max_pending && self.reason_to_end().is_none() {
                match self.decoder.next(&mut self.buffer, self.peer.limits()) {
                    Ok(Some(command)) => {
                        let request = Request::new(command);
                        // MULTI waits on behalf of its transaction, which can't wait later.
                        let is_multi = request.is(CommandKind::Multi);
                        self.wait_for_quota(if is_multi { LOADS_AND_STORES } else { request.costs() })
                            .await?;
                        if self.reason_to_end().is_some() {
                            break;
                        }
                        self.free_buffer(&request.command);
                        self.handle(request).await?;
                        if self.session.is_closing {
                            return Ok(self.refusal.map_or(RespEnd::Closed, RespEnd::TooManyConnections));
                        }
                    }
                    Ok(None) => {
                        // Wait before a large command is received, because it would hold its memory during the wait.
                        if self.buffer.len() >= READ_AHEAD_BYTES {
                            self.wait_for_quota(LOADS_AND_STORES).await?;
                        }
                        // The rest of a pipeline may have arrived already.
                        let has_gathered = !self.gathered.commands.is_empty();
                        match has_gathered.then(|| self.read().now_or_never()).flatten() {
                            Some(Ok(1..)) => {}
                            Some(Err(error)) => return self.submit().await.and(Err(error)),
                            Some(Ok(0)) | None => break,
                        }
                    }
                    Err(malformed) => {
                        self.reply_to_all().await?;
                        if !matches!(malformed, ProtocolError::Tls) {
                            let refusal = RespError::invalid(format!("Protocol error: {malformed}"));
                            Reply::from(refusal).write(self.session.protocol, &mut self.out);
                        }
                        self.flush().await?;
                        send_last(&mut self.stream, b"").await;
                        return Ok(RespEnd::Malformed(malformed));
                    }
                }
            }
            self.submit().await?;
            self.flush().await?;
            if let Some(end) = self.reason_to_end() {
                self.reply_to_all().await?;
                self.flush().await?;
                return Ok(end);
            }
            let stopping = &self.shared.stopping;
            let mut pending = std::mem::take(&mut self.pending);
            let activity = self.activity.clone();
            let may_read = pending.len() < max_pending;
            // Wait for input and for the next pending reply at the same time, because either may come first.
            let mut got = Ok(1);
            let reply = tokio::select! {
                biased;
                () = stopping.cancelled() => None,
                () = &mut tenure_ended => None,
                reply = activity.watching_disconnect(front(&mut pending)) => Some(reply),
                read = self.read(), if may_read => {
                    got = read;
                    None
                }
            };
            self.pending = pending;
            if let Some(reply) = reply {
                self.push_reply(reply);
            }
            if got? == 0 {
                self.activity.input_ended();
                // Reply to the commands that the client sent before it disconnected.
                self.reply_to_all().await?;
                self.flush().await?;
                return Ok(RespEnd::Closed);
            }
        }
    }

    /// Returns the reason why the connection must end instead of starting another command, if there is one.
    fn reason_to_end(&self) -> Option<RespEnd> {
        if self.shared.stopping.is_cancelled() {
            Some(RespEnd::Stopping)
        } else {
            Origin::current().is_late().then_some(RespEnd::Late)
        }
    }

    /// Reads more input. Returns the number of bytes, or 0 at the end of the input. Cancel safe.
    async fn read(&mut self) -> io::Result<usize> {
        // The commands that are queued since MULTI may hold memory. Treat them like a partly received request, so that
        // a client that stalls before EXEC is timed out.
        let is_incomplete = self.session.transaction.as_ref().is_some_and(Transaction::holds_memory);
        if self.buffer.is_empty() {
            if is_incomplete {
                self.activity.frame_progress();
            } else {
                self.activity.frame_paused();
            }
            // Allocate the buffer only once the first byte arrives, so that a silent connection uses no memory for it.
            if self.buffer.capacity() == 0 {
                let mut first = [0];
                let got = self.stream.read(&mut first).await?;
                self.buffer.reserve(READ_AHEAD_BYTES);
                self.buffer.extend_from_slice(&first[..got]);
                self.activity.frame_paused();
                return Ok(got);
            }
        }
        if self.buffer.len() >= self.buffer_size {
            let more = self.buffer_size * 2;
            self.activity.frame_paused();
            let budget = self.peer.budget();
            budget.arriving.grow(&mut self.part, more - self.buffer_size).await;
            self.activity.set_frame_length(more);
            self.buffer_size = more;
        }
        if is_incomplete || !self.buffer.is_empty() {
            self.activity.frame_progress();
        }
        let left = self.buffer_size - self.buffer.len();
        reserve_for_read(&mut self.buffer, left);
        let got = self.stream.read_buf(&mut (&mut self.buffer).limit(left)).await?;
        self.activity.frame_paused();
        Ok(got)
    }

    /// Call this after `command` was taken from the input buffer. Shrinks the buffer if it has grown beyond
    /// `READ_AHEAD_BYTES`. If the remaining input fits into that size, also releases the buffer's memory permits.
    fn free_buffer(&mut self, command: &Command) {
        if command.weight() > READ_AHEAD_BYTES || self.buffer_size > READ_AHEAD_BYTES {
            self.buffer = BytesMut::from(&self.buffer[..]);
            if self.buffer.len() <= READ_AHEAD_BYTES {
                self.part = BytePermit::default();
                self.buffer_size = READ_AHEAD_BYTES;
                self.activity.set_frame_length(0);
            }
        }
    }

    /// Starts a command. In a transaction, most commands are just queued for EXEC. Otherwise an XADD is started without
    /// waiting for its result, and any other command runs to completion.
    async fn handle(&mut self, request: Request) -> io::Result<()> {
        let shared = self.shared;
        let peer = self.peer;
        let start = CommandStart {
            number: request.number,
            since: Instant::now(),
        };
        self.activity.request_arrived();
        peer.meter.count_request(request.command.size(), request.is_handshake());
        if let Err(above_quota) = peer.check_quotas(request.costs()) {
            self.reply_to_all().await?;
            if let Some(transaction) = &mut self.session.transaction {
                transaction.refuse();
            }
            self.done(&start, above_quota.into());
            return Ok(());
        }
        let mut weight = request.command.weight();
        if let Some(transaction) = &self.session.transaction {
            if request.waits_for_exec() {
                return self.queue(&start, request).await;
            }
            self.activity.set_frame_length(0);
            if request.is_exec() {
                weight += transaction.bytes();
            }
        }
        let mut permit = BytePermit::default();
        self.while_replying(peer.budget().memory.grow(&mut permit, weight))
            .await?;
        if request.is_append() {
            let command = self.while_replying(dispatch::prepare_append(peer, &request)).await?;
            self.gathered.commands.push(command);
            self.gathered.running.push((start, permit));
            self.gathered.bytes += request.command.size();
            if self.gathered.bytes >= GATHER_BYTES || self.gathered.commands.len() >= GATHER_COMMANDS {
                self.submit().await?;
                // An endless pipeline must neither keep other tasks waiting, nor its own replies.
                yield_now().await;
                if let Some(replies) = front(&mut self.pending).now_or_never() {
                    self.push_reply(replies);
                }
                self.flush().await?;
            }
            return Ok(());
        }
        self.reply_to_all().await?;
        let _counted = self.activity.hold_request(weight);
        self.activity
            .set_long_poll(request.duration() == CommandDuration::MayBlock);
        let user = peer.subject().user_id();
        peer.usage.lock().loaded = 0;
        let Some(mut reply) = self.execute(&request).await? else {
            self.session.is_closing = true;
            return Ok(());
        };
        peer.meter.set_client_id(&self.session.name);
        let has_new_user = peer.subject().user_id() != user;
        if has_new_user && let Err(full) = self.activity.share.charge_to(shared.auth.account(&peer.subject())) {
            reply = RespError::try_again(full).into();
            self.refusal = Some(full);
            self.session.is_closing = true;
        }
        self.done(&start, reply);
        // A transaction may still be open after a refused MULTI, EXEC or DISCARD, and its queued commands may hold
        // memory. Treat these commands as a partly received request, so that the connection times out and frees the
        // memory if the client goes silent.
        if let Some(transaction) = self
            .session
            .transaction
            .as_ref()
            .filter(|transaction| transaction.holds_memory())
        {
            self.activity.set_frame_length(transaction.bytes());
        }
        // Keep only as much reserved memory as the buffered replies take. The command may have reserved more, to read
        // stored batches or to build a reply that an error then replaced.
        peer.reservation().shrink_to(self.out.len());
        // Do not hold back a small reply that took much work. Only a failed write tells a client that has gone from one
        // that has closed just its sending side, and so ends the rest of a pipeline.
        let loaded = peer.usage.lock().loaded;
        if self.out.len().max(loaded) >= WRITE_BATCH_BYTES || self.session.is_closing {
            self.flush().await?;
        }
        if has_new_user {
            peer.renew_reservation();
        }
        if !self.activity.is_admitted() && peer.is_authenticated() {
            self.activity.admit();
        }
        Ok(())
    }

    /// If the client has exceeded one of these quotas, replies to its pending commands and then waits for the throttle
    /// time. Never waits between MULTI and EXEC, because the queued commands would hold their memory meanwhile.
    async fn wait_for_quota(&mut self, kinds: &[QuotaKind]) -> io::Result<()> {
        let delay = self.peer.throttle(kinds);
        if !delay.is_zero() && self.session.transaction.is_none() {
            self.reply_to_all().await?;
            self.flush().await?;
            let waited = self.activity.throttle(delay);
            self.shared.stopping.run_until_cancelled(waited).await;
        }
        Ok(())
    }

    /// Queues a command for EXEC, and replies at once with `QUEUED` or an error. This reply can't overtake the reply to
    /// an earlier XADD, because MULTI waited for all earlier commands.
    async fn queue(&mut self, start: &CommandStart, request: Request) -> io::Result<()> {
        let Some(transaction) = &mut self.session.transaction else {
            return Ok(());
        };
        let claim = transaction.bytes() + request.command.weight();
        if claim > READ_AHEAD_BYTES {
            self.activity.set_frame_length(claim);
        }
        match transaction.queue(self.peer, request).await {
            Err(refusal) => self.done(start, refusal.into()),
            // A queued command is counted in the metrics when EXEC runs it.
            Ok(()) => {
                Reply::Simple("QUEUED").write(self.session.protocol, &mut self.out);
                self.activity.request_completed();
            }
        }
        if self.out.len() >= WRITE_BATCH_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Runs a command, and watches for a disconnect. Returns `None` if the client disconnects or this member's tenure
    /// ends during a blocking read.
    async fn execute(&mut self, request: &Request) -> io::Result<Option<Reply>> {
        let duration = request.duration();
        if duration == CommandDuration::MayBlock {
            // Send the earlier replies before blocking.
            self.flush().await?;
        }
        let stream = &mut self.stream;
        let buffer = &mut self.buffer;
        let peer = self.peer;
        let running = pin!(dispatch::execute(peer, &mut self.session, request));
        let mut running = running.map(|reply| reply.unwrap_or_else(Reply::Refused));
        if duration == CommandDuration::Short {
            return Ok(Some(self.activity.watching_disconnect(running).await));
        }
        let origin = Origin::current();
        let may_block = duration == CommandDuration::MayBlock;
        tokio::select! {
            biased;
            reply = &mut running => return Ok(Some(reply)),
            () = origin.tenure_ended(), if may_block => return Ok(None),
            () = until_input_ends(stream, buffer, &self.activity) => {}
        }
        if may_block {
            return Ok(None);
        }
        peer.has_ended.store(true, Relaxed);
        // The input has ended, but let the command finish: the client may have closed only its sending side, and may
        // still wait for the reply.
        Ok(Some(running.await))
    }

    /// Submits the gathered XADDs, which fixes their order.
    async fn submit(&mut self) -> io::Result<()> {
        let Gathered { commands, running, .. } = std::mem::take(&mut self.gathered);
        if !commands.is_empty() {
            let peer = self.peer;
            let replies = self.beside_pending(append(&peer.shared, commands)).await?;
            peer.charge();
            self.pending.push_back(PendingAppend { replies, running });
        }
        Ok(())
    }

    /// Awaits `work`, and meanwhile keeps replying to earlier XADDs. Otherwise `work` could wait forever for memory
    /// that these XADDs release only with their replies.
    async fn while_replying<F: Future>(&mut self, work: F) -> io::Result<F::Output> {
        let mut work = pin!(work);
        // Tokio's budget must not make the work seem to wait, which would cut the batches short.
        if let Some(output) = unconstrained(&mut work).now_or_never() {
            return Ok(output);
        }
        self.submit().await?;
        self.beside_pending(work).await
    }

    async fn beside_pending<F: Future>(&mut self, work: F) -> io::Result<F::Output> {
        let activity = self.activity.clone();
        let work = pin!(work);
        let mut work = pin!(activity.watching_disconnect(work));
        loop {
            let reply = tokio::select! {
                biased;
                output = &mut work => return Ok(output),
                reply = front(&mut self.pending), if !self.pending.is_empty() => reply,
            };
            self.push_reply(reply);
            let (flushed, output) = write_alongside(self.flush(), &mut work).await;
            flushed?;
            if let Some(output) = output {
                return Ok(output);
            }
        }
    }

    /// Buffers `replies`, which belong to the first pending XADDs, and the replies of the following XADDs that are
    /// already complete.
    fn push_reply(&mut self, replies: Vec<Reply>) {
        let mut next = Some(replies);
        while let Some(replies) = next.take() {
            let Some(first) = self.pending.pop_front() else { return };
            for ((start, _permit), reply) in first.running.into_iter().zip(replies) {
                self.done(&start, reply);
            }
            if self.out.len() < WRITE_BATCH_BYTES && !self.pending.is_empty() {
                next = front(&mut self.pending).now_or_never();
            }
        }
    }

    /// Waits for all pending XADDs, and replies to them.
    async fn reply_to_all(&mut self) -> io::Result<()> {
        self.submit().await?;
        while !self.pending.is_empty() {
            let reply = self.activity.watching_disconnect(front(&mut self.pending)).await;
            self.push_reply(reply);
            if self.out.len() >= WRITE_BATCH_BYTES {
                self.flush().await?;
            }
        }
        Ok(())
    }

    fn done(&mut self, start: &CommandStart, reply: Reply) {
        self.peer.charge();
        let word = reply.refused();
        match reply {
            // Move the encoded reply instead of copying it, as it may be large.
            Reply::Written(bytes) if self.out.is_empty() => self.out = bytes,
            reply => reply.write(self.session.protocol, &mut self.out),
        }
        if let Some(word) = word {
            self.peer.meter.count_error(word.into());
        }
        count_done(&self.shared.metrics, start.number, start.since, word);
        self.activity.request_completed();
    }

    /// Writes the buffered replies to the socket.
    async fn flush(&mut self) -> io::Result<()> {
        if self.out.is_empty() {
            return Ok(());
        }
        Origin::current().wait_for_fences().await;
        self.activity.set_write_memory(self.peer.reservation().shared_bytes());
        self.peer.meter.count_sent(self.out.len());
        self.stream.write_all(&self.out).await?;
        self.stream.flush().await?;
        self.out.clear();
        self.out.shrink_to(WRITE_BATCH_BYTES);
        self.peer.reservation().shrink_to(0);
        Ok(())
    }
}

/// Reads further input into `buffer` while a command runs, to notice a disconnect. Resolves when the input ends or
/// fails. Once the buffer is full, it polls the socket instead.
async fn until_input_ends(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut, activity: &ConnectionActivity) {
    while buffer.len() < READ_AHEAD_BYTES {
        let left = READ_AHEAD_BYTES - buffer.len();
        reserve_for_read(buffer, left);
        if let Ok(0) | Err(_) = stream.read_buf(&mut (&mut *buffer).limit(left)).await {
            return activity.input_ended();
        }
    }
    activity.disconnected().await;
}

/// Makes room in `buffer` for a read of up to `bytes`, if little capacity is left. This is needed repeatedly, because
/// each command that is split off the buffer's front takes capacity with it.
fn reserve_for_read(buffer: &mut BytesMut, bytes: usize) {
    if buffer.capacity() - buffer.len() < bytes.min(READ_AHEAD_BYTES / 2) {
        buffer.reserve(bytes);
    }
}

/// Resolves with the replies to the first pending XADDs, which stay in the queue.
fn front(pending: &mut VecDeque<PendingAppend>) -> impl Future<Output = Vec<Reply>> + '_ {
    poll_fn(|cx| match pending.front_mut() {
        Some(first) => first.replies.poll_unpin(cx),
        None => Poll::Pending,
    })
}
