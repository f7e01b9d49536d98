//! Routes commands to their handlers.

use super::call::{RespCall, RespContext, RespPeer, RespSession};
use super::command_metrics::UNKNOWN;
use super::decode::Command;
use super::errors::RespError;
use super::keys::shown;
use super::reply::Reply;
use super::table::{CommandKind, CommandRow, find};
use super::write::{PreparedEntry, append, xadd};
use super::xread::{XreadArguments, xread};
use super::{read, session, transaction};
use connections::ResponsePermit;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use std::sync::Arc;

/// How long a command may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandDuration {
    Short,
    /// It may have much to do.
    Long,
    /// It may block until others append.
    MayBlock,
}

/// The table entry of a command, if it has one.
pub(crate) struct KnownCommand {
    /// Its row in the table, or [`UNKNOWN`].
    pub number: usize,
    row: Option<&'static CommandRow>,
}

impl KnownCommand {
    pub(crate) fn of(command: &Command) -> Self {
        let (number, row) = find(command.name()).unzip();
        let number = number.unwrap_or(UNKNOWN);
        Self { number, row }
    }

    /// True if the next command may begin before this one is answered.
    pub(crate) fn is_append(&self) -> bool {
        self.row.is_some_and(|row| row.kind == CommandKind::Xadd)
    }

    /// True if the reply may hold entries.
    pub(crate) fn is_read(&self) -> bool {
        use CommandKind::{Exec, Xinfo, Xrange, Xread, Xrevrange};
        self.row
            .is_some_and(|row| matches!(row.kind, Exec | Xinfo | Xrange | Xread | Xrevrange))
    }

    pub(crate) fn is_exec(&self) -> bool {
        self.row.is_some_and(|row| row.kind == CommandKind::Exec)
    }

    /// True if the command is queued after MULTI, or refused there.
    pub(crate) fn waits_for_exec(&self) -> bool {
        !self.row.is_some_and(|row| row.kind.runs_within_transaction())
    }

    /// How long the command may take.
    pub(crate) fn duration(&self, command: &Command) -> CommandDuration {
        match self.row.map(|row| row.kind) {
            Some(CommandKind::Xread) if XreadArguments::parse(command).is_ok_and(|requested| requested.blocks()) => {
                CommandDuration::MayBlock
            }
            Some(CommandKind::Xread | CommandKind::Exec) => CommandDuration::Long,
            _ => CommandDuration::Short,
        }
    }

    /// The table row, if the client may send the command now and its number of arguments is right.
    pub(crate) fn admit(
        &self,
        shared: &RespContext,
        peer: &RespPeer,
        command: &Command,
    ) -> Result<&'static CommandRow, RespError> {
        // First of all, as an anonymous client must learn nothing.
        if !self.row.is_some_and(|row| row.kind.is_allowed_before_sign_in()) {
            auth::access_rights(&shared.view(), &peer.subject())?;
        }
        let Some(row) = self.row else {
            let name = shown(command.name());
            return Err(RespError::invalid(format!("unknown command '{name}'")));
        };
        if !(row.least..=row.most).contains(&command.len()) {
            return Err(RespError::invalid(format!(
                "wrong number of arguments for '{}' command",
                row.name
            )));
        }
        Ok(row)
    }
}

/// Starts an XADD. On return, its order among the connection's appends is fixed. The future resolves when the entry is
/// durable.
pub(crate) async fn begin(
    shared: &Arc<RespContext>,
    peer: &Arc<RespPeer>,
    known: &KnownCommand,
    command: &Command,
) -> BoxFuture<'static, Reply> {
    if let Err(lags) = shared.auth.wait_for_rights().await {
        return ready(RespError::from(lags).into()).boxed();
    }
    match prepare(shared, peer, known, command).await {
        Ok(Some(entry)) => {
            let stored = append(shared, vec![entry]).await;
            stored.map(|mut answers| answers.pop().unwrap_or(Reply::Null)).boxed()
        }
        Ok(None) => ready(Reply::Null).boxed(),
        Err(refusal) => ready(refusal.into()).boxed(),
    }
}

/// Validates an XADD; `None` if there is nothing to append.
pub(crate) async fn prepare(
    shared: &Arc<RespContext>,
    peer: &Arc<RespPeer>,
    known: &KnownCommand,
    command: &Command,
) -> Result<Option<PreparedEntry>, RespError> {
    let row = known.admit(shared, peer, command)?;
    let call = RespCall {
        shared,
        peer,
        name: row.name,
        number: known.number,
        exec_bytes: None,
    };
    xadd(&call, command).await
}

/// Runs any other command. Adds the memory of its response to `permit`.
pub(crate) async fn execute(
    shared: &Arc<RespContext>,
    peer: &Arc<RespPeer>,
    session: &mut RespSession,
    known: &KnownCommand,
    command: &Command,
    permit: &mut ResponsePermit,
) -> Reply {
    if let Err(lags) = shared.auth.wait_for_rights().await {
        // EXEC ends its transaction, and without any other command the transaction is incomplete.
        session.transaction.take_if(|_| known.is_exec());
        session
            .transaction
            .iter_mut()
            .for_each(transaction::Transaction::refuse);
        return RespError::from(lags).into();
    }
    if !known.is_exec() {
        return run(shared, peer, session, known, command, permit, None).await;
    }
    match known.admit(shared, peer, command) {
        Ok(_) => transaction::exec(shared, peer, session, permit).await,
        Err(refusal) => refusal.into(),
    }
}

/// Runs a command other than XADD and EXEC. Within EXEC, `exec_bytes` is the size of the response so far.
pub(crate) async fn run(
    shared: &Arc<RespContext>,
    peer: &Arc<RespPeer>,
    session: &mut RespSession,
    known: &KnownCommand,
    command: &Command,
    permit: &mut ResponsePermit,
    exec_bytes: Option<usize>,
) -> Reply {
    let most = shared.config.answer_bytes;
    if exec_bytes.is_some_and(|before| before >= most) {
        return RespError::invalid(format!("not run: the replies of this transaction exceed {most} bytes")).into();
    }
    let answered = async {
        let row = known.admit(shared, peer, command)?;
        let call = RespCall {
            shared,
            peer,
            name: row.name,
            number: known.number,
            exec_bytes,
        };
        answer(&call, session, row.kind, command, permit).await
    };
    answered.await.unwrap_or_else(Reply::Refused)
}

async fn answer(
    call: &RespCall<'_>,
    session: &mut RespSession,
    does: CommandKind,
    command: &Command,
    permit: &mut ResponsePermit,
) -> Result<Reply, RespError> {
    match does {
        CommandKind::Auth => session::sign_in(call, command).await,
        CommandKind::Hello => session::hello(call, session, command).await,
        CommandKind::Reset => Ok(session::reset(call, session)),
        CommandKind::Quit => {
            session.is_closing = true;
            Ok(Reply::Simple("OK"))
        }
        CommandKind::Ping => Ok(session::ping(command)),
        CommandKind::Echo => Ok(Reply::Bulk(command.get(1).unwrap_or_default().to_vec().into())),
        CommandKind::Select => session::select(command),
        CommandKind::Client => session::client(call, session, command),
        CommandKind::Command => session::command(command),
        CommandKind::Info => Ok(session::info(call, command)),
        CommandKind::Exists => read::exists(call, command),
        CommandKind::Type => read::kind(call, command),
        CommandKind::Xlen => read::xlen(call, command).await,
        CommandKind::Xrange | CommandKind::Xrevrange => read::xrange(call, command, permit).await,
        CommandKind::Xinfo => read::xinfo(call, command, permit).await,
        CommandKind::Xread => {
            let requested = XreadArguments::parse(command)?;
            let requested = match call.exec_bytes {
                Some(_) => requested.at_once(),
                None => requested,
            };
            xread(call, &requested, session.protocol, permit).await
        }
        CommandKind::Xtrim => super::write::xtrim(call, command).await,
        CommandKind::Multi => transaction::multi(session),
        CommandKind::Discard => transaction::discard(session),
        // `prepare` and `execute` handle these.
        CommandKind::Xadd | CommandKind::Exec => Err(RespError::invalid("internal error: the command has no handler")),
        CommandKind::Refused(why) => Err(RespError::not_supported(call.name, why)),
    }
}
