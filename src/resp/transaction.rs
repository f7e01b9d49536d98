//! MULTI, EXEC and DISCARD: commands are queued until EXEC, then run in order.
//!
//! ```text
//!   MULTI -> +OK     XADD .. -> +QUEUED     XLEN .. -> +QUEUED     EXEC -> one array with both answers
//! ```
//!
//! Consecutive XADDs are submitted together. Those to one partition are stored as one command of its
//! range: all of them or none, with consecutive ids.
//!
//! Until EXEC, the queued commands count as an incomplete request (see `connections`).

use super::call::{RespContext, RespPeer, RespSession};
use super::command_metrics::count_done;
use super::connection::READ_AHEAD;
use super::decode::Command;
use super::dispatch::{self, KnownCommand};
use super::errors::{ErrorWord, RespError};
use super::reply::{Reply, array};
use super::table::CommandKind;
use super::write::append;
use connections::{BytePermit, ResponsePermit};
use std::sync::Arc;
use std::time::Instant;

#[derive(Default, derive_more::Debug)]
#[debug("Transaction {{ commands: {}, .. }}", commands.len())]
pub(crate) struct Transaction {
    commands: Vec<(KnownCommand, Command)>,
    /// Memory used by the commands, in bytes.
    bytes: usize,
    /// Permits for what is beyond [`READ_AHEAD`].
    held: BytePermit,
    /// A command was refused, so EXEC will run none.
    is_refused: bool,
}

impl Transaction {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Makes EXEC run nothing.
    pub(crate) fn refuse(&mut self) {
        self.is_refused = true;
    }

    /// True if it holds shared memory.
    pub(crate) fn holds_memory(&self) -> bool {
        self.bytes > READ_AHEAD
    }

    /// Queues a command. Waits while too much memory is in use. After a refusal, EXEC runs nothing.
    pub(crate) async fn queue(
        &mut self,
        shared: &Arc<RespContext>,
        peer: &RespPeer,
        known: KnownCommand,
        command: Command,
    ) -> Reply {
        match self.check(shared, peer, &known, &command) {
            Ok(bytes) if !self.is_refused => {
                let more = bytes.saturating_sub(READ_AHEAD) - self.bytes.saturating_sub(READ_AHEAD);
                shared.budget.arriving.grow(&mut self.held, more).await;
                self.bytes = bytes;
                self.commands.push((known, command));
                Reply::Simple("QUEUED")
            }
            // EXEC will fail, so the command is not stored.
            Ok(_) => Reply::Simple("QUEUED"),
            Err(refusal) => {
                *self = Self {
                    is_refused: true,
                    ..Self::default()
                };
                refusal.into()
            }
        }
    }

    /// Size of the transaction including this command, if the command is allowed in it.
    fn check(
        &self,
        shared: &RespContext,
        peer: &RespPeer,
        known: &KnownCommand,
        command: &Command,
    ) -> Result<usize, RespError> {
        let row = known.admit(shared, peer, command)?;
        match row.kind {
            CommandKind::Refused(why) => return Err(RespError::not_supported(row.name, why)),
            // The following commands would run as another user, or be answered in another protocol version.
            CommandKind::Auth | CommandKind::Hello => {
                return Err(RespError::invalid("Command not allowed inside a transaction"));
            }
            _ => {}
        }
        let bytes = self.bytes + command.weight() + size_of::<(KnownCommand, Command)>();
        match shared.config.transaction_bytes {
            most if bytes > most => Err(RespError::invalid(format!(
                "the transaction is too large: its commands may have {most} bytes"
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
pub(crate) async fn exec(
    shared: &Arc<RespContext>,
    peer: &Arc<RespPeer>,
    session: &mut RespSession,
    permit: &mut ResponsePermit,
) -> Reply {
    let Some(transaction) = session.transaction.take() else {
        return RespError::invalid("EXEC without MULTI").into();
    };
    if transaction.is_refused {
        let why = "Transaction discarded because of previous errors.";
        return RespError::new(ErrorWord::ExecAbort, why).into();
    }
    let Transaction { commands, held, .. } = transaction;
    // The connection now holds the same amount in the budget for complete requests.
    drop(held);
    let mut out = Vec::new();
    array(&mut out, commands.len());
    let both_append =
        |(one, _): &(KnownCommand, Command), (next, _): &(KnownCommand, Command)| one.is_append() && next.is_append();
    for run in commands.chunk_by(both_append) {
        let since = Instant::now();
        let replies = match run {
            [(known, command)] if !known.is_append() => {
                vec![dispatch::run(shared, peer, session, known, command, permit, Some(out.len())).await]
            }
            appends => append_together(shared, peer, appends).await,
        };
        for ((known, _), reply) in run.iter().zip(replies) {
            count_done(&shared.metrics, known.number, since, reply.refused());
            reply.write(session.protocol, &mut out);
        }
    }
    Reply::Written(out)
}

/// Submits XADDs together. Returns a reply for each.
async fn append_together(
    shared: &Arc<RespContext>,
    peer: &Arc<RespPeer>,
    commands: &[(KnownCommand, Command)],
) -> Vec<Reply> {
    let mut entries = Vec::with_capacity(commands.len());
    let mut replies = Vec::with_capacity(commands.len());
    for (known, command) in commands {
        replies.push(match dispatch::prepare(shared, peer, known, command).await {
            Ok(Some(entry)) => {
                entries.push(entry);
                None
            }
            Ok(None) => Some(Reply::Null),
            Err(refusal) => Some(refusal.into()),
        });
    }
    let mut stored = append(shared, entries).await.await.into_iter();
    let answered = replies.into_iter().map(|reply| reply.or_else(|| stored.next()));
    answered.map(|reply| reply.unwrap_or(Reply::Null)).collect()
}
