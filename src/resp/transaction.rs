//! MULTI, EXEC and DISCARD: commands are queued until EXEC, then run in order.
//!
//! ```text
//!   MULTI -> +OK     XADD .. -> +QUEUED     XLEN .. -> +QUEUED     EXEC -> one array with both replies
//! ```
//!
//! Consecutive XADDs are submitted together. Those for the same partition become one Raft command, so they are stored
//! atomically, with consecutive ids.
//!
//! Until EXEC, the queued commands are treated like a partly received request: they use the memory budget for such
//! requests, and a client that stalls is timed out (see `connections`).

use super::call::{RespPeer, RespSession};
use super::command_metrics::count_done;
use super::connection::READ_AHEAD_BYTES;
use super::dispatch::{self, Request};
use super::errors::{ErrorWord, RespError};
use super::locks;
use super::reply::{Reply, array};
use super::table::CommandKind;
use super::write::{append, xadd};
use connections::BytePermit;
use itertools::Itertools;
use std::time::Instant;

#[derive(Default, derive_more::Debug)]
#[debug("Transaction {{ commands: {}, .. }}", commands.len())]
pub(crate) struct Transaction {
    commands: Vec<Request>,
    /// Memory used by the commands, in bytes.
    bytes: usize,
    /// The memory that is reserved for the queued commands. Their first [`READ_AHEAD_BYTES`] need no reservation.
    permit: BytePermit,
    /// True if a command was refused. EXEC then runs no commands.
    is_refused: bool,
}

impl Transaction {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Marks the transaction as failed, so that EXEC runs none of its commands.
    pub(crate) fn refuse(&mut self) {
        self.is_refused = true;
    }

    /// True if the transaction is large enough to hold permits of the shared memory budget.
    pub(crate) fn holds_memory(&self) -> bool {
        self.bytes > READ_AHEAD_BYTES
    }

    /// Queues a command for EXEC. Waits while the memory budget for incoming requests is used up. If this refuses the
    /// command, the whole transaction fails, and EXEC runs nothing.
    pub(crate) async fn queue(&mut self, peer: &RespPeer, request: Request) -> Result<(), RespError> {
        let bytes = self.check(peer, &request).inspect_err(|_| {
            *self = Self::default();
            self.refuse();
        })?;
        // If an earlier command of the transaction was refused, EXEC will run nothing, so this command need not be
        // kept.
        if !self.is_refused {
            let more = bytes.saturating_sub(READ_AHEAD_BYTES) - self.bytes.saturating_sub(READ_AHEAD_BYTES);
            peer.budget().arriving.grow(&mut self.permit, more).await;
            self.bytes = bytes;
            self.commands.push(request);
        }
        Ok(())
    }

    /// Checks that the command is allowed in a transaction. Returns the transaction's size including this command.
    fn check(&self, peer: &RespPeer, request: &Request) -> Result<usize, RespError> {
        let row = request.admit(peer)?.row;
        match row.kind {
            CommandKind::Refused(why) => return Err(RespError::not_supported(row.name, why)),
            // Refuse AUTH and HELLO in a transaction. The commands after them would run as another user, or get their
            // replies in another protocol version.
            CommandKind::Auth | CommandKind::Hello => {
                return Err(RespError::invalid("Command not allowed inside a transaction"));
            }
            _ => {}
        }
        let bytes = self.bytes + request.command.weight() + size_of::<Request>();
        match peer.shared.config.transaction_bytes {
            max_bytes if bytes > max_bytes => Err(RespError::invalid(format!(
                "the transaction is too large: its commands may have {max_bytes} bytes"
            ))),
            _ => Ok(bytes),
        }
    }
}

pub(crate) fn multi(session: &mut RespSession) -> Result<Reply, RespError> {
    if session.transaction.is_some() {
        return Err(RespError::invalid("MULTI calls can not be nested"));
    }
    session.transaction = Some(Transaction::default());
    Ok(Reply::Simple("OK"))
}

pub(crate) fn discard(session: &mut RespSession) -> Result<Reply, RespError> {
    match session.transaction.take() {
        Some(_) => Ok(Reply::Simple("OK")),
        None => Err(RespError::invalid("DISCARD without MULTI")),
    }
}

/// EXEC: runs the queued commands. An error takes the place of its command's reply. The following commands still run.
pub(crate) async fn exec(peer: &RespPeer, session: &mut RespSession) -> Result<Reply, RespError> {
    let Some(transaction) = session.transaction.take() else {
        return Err(RespError::invalid("EXEC without MULTI"));
    };
    if transaction.is_refused {
        let why = "Transaction discarded because of previous errors.";
        return Err(RespError::new(ErrorWord::ExecAbort, why));
    }
    // Check the quotas again, because the commands may have been queued long ago.
    let costs = transaction.commands.iter().flat_map(Request::costs).copied();
    peer.check_quotas(&costs.unique().collect_vec())?;
    let Transaction { commands, permit, .. } = transaction;
    // Release the memory permit that the transaction took while it queued its commands. The connection has acquired
    // another permit for the same bytes to run EXEC, so they would otherwise be counted twice.
    drop(permit);
    let Some(within) = locks::without_lock(&commands) else {
        return Err(RespError::new(
            ErrorWord::ExecAbort,
            "Transaction discarded: SET and EVALSHA are not supported.",
        ));
    };
    let has_lock = within.len() < commands.len();
    let mut out = Vec::new();
    array(&mut out, commands.len());
    if has_lock {
        Reply::Simple("OK").write(session.protocol, &mut out);
    }
    let max_bytes = peer.shared.config.reply_bytes;
    for run in within.chunk_by(|one, next| one.is_append() && next.is_append()) {
        let since = Instant::now();
        let replies = if run[0].is_append() {
            append_together(peer, run).await
        } else if run[0].is_read()
            && let Err(refusal) = peer.check_load()
        {
            vec![refusal.into()]
        } else if out.len() >= max_bytes {
            let why = format!("not run: the replies of this transaction exceed {max_bytes} bytes");
            vec![RespError::invalid(why).into()]
        } else {
            let reply = async {
                let mut call = run[0].admit(peer)?;
                call.exec_bytes = Some(out.len());
                dispatch::run(&call, session, &run[0].command).await
            };
            vec![reply.await.unwrap_or_else(Reply::Refused)]
        };
        for (request, reply) in run.iter().zip(replies) {
            count_done(&peer.shared.metrics, request.number, since, reply.refused());
            reply.write(session.protocol, &mut out);
        }
    }
    if has_lock {
        Reply::Int(1).write(session.protocol, &mut out);
    }
    Ok(Reply::Written(out))
}

/// Submits XADDs together. Returns a reply for each.
async fn append_together(peer: &RespPeer, commands: &[Request]) -> Vec<Reply> {
    let mut checked = Vec::with_capacity(commands.len());
    for request in commands {
        checked.push(xadd(peer, request).await);
    }
    append(&peer.shared, checked).await.await
}
