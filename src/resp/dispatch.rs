//! Routes commands to their handlers.

use super::call::{RespCall, RespPeer, RespSession};
use super::command_metrics::UNKNOWN;
use super::contract::Needs;
use super::decode::Command;
use super::errors::RespError;
use super::keys::shown;
use super::reply::Reply;
use super::table::{CommandKind, CommandRow, find};
use super::transaction::{self, Transaction};
use super::write::{Xadd, xadd, xtrim};
use super::xread::{XreadArguments, xread};
use super::{barrier, groups, locks, read, session};
use cluster::catalog::QuotaKind;
use futures::FutureExt;

/// Classifies commands by how long they can take to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandDuration {
    Short,
    /// The command may do much work, but does not wait for other clients to append entries.
    Long,
    /// The command may block until another client appends entries.
    MayBlock,
}

/// A received command, with its row in the command table. An unknown command has no row.
pub(crate) struct Request {
    pub command: Command,
    /// The command's index in the command table, or [`UNKNOWN`].
    pub number: usize,
    row: Option<&'static CommandRow>,
}

impl Request {
    pub(crate) fn new(command: Command) -> Self {
        let (number, row) = find(command.name()).unzip();
        let number = number.unwrap_or(UNKNOWN);
        Self { command, number, row }
    }

    pub(crate) fn is(&self, kind: CommandKind) -> bool {
        self.row.is_some_and(|row| row.kind == kind)
    }

    /// True for XADD, the only command that need not complete before the next command begins.
    pub(crate) fn is_append(&self) -> bool {
        self.is(CommandKind::Xadd)
    }

    /// The quotas that can delay or refuse the command.
    pub(crate) fn costs(&self) -> &'static [QuotaKind] {
        self.row.map_or(&[], |row| row.kind.contract().costs)
    }

    /// True if the command loads entries, offsets or the state of a group.
    pub(crate) fn is_read(&self) -> bool {
        self.costs().contains(&QuotaKind::Read)
    }

    /// True for the commands with which clients set up a connection.
    pub(crate) fn is_handshake(&self) -> bool {
        use CommandKind::{Auth, Client, Hello, Select};
        self.row
            .is_some_and(|row| matches!(row.kind, Auth | Client | Hello | Select))
    }

    pub(crate) fn is_exec(&self) -> bool {
        self.is(CommandKind::Exec)
    }

    /// True if, after MULTI, the command is queued or refused instead of being run at once.
    pub(crate) fn waits_for_exec(&self) -> bool {
        !self.row.is_some_and(|row| row.kind.runs_within_transaction())
    }

    pub(crate) fn duration(&self) -> CommandDuration {
        match self.row.map(|row| row.kind) {
            Some(CommandKind::Xread | CommandKind::Xreadgroup)
                if XreadArguments::parse(&self.command).is_ok_and(|read| read.block.is_some()) =>
            {
                CommandDuration::MayBlock
            }
            _ if self.is_exec() || self.is_read() => CommandDuration::Long,
            _ => CommandDuration::Short,
        }
    }

    /// Checks that the client may send the command now, and that the number of arguments is correct. Returns the
    /// context for the handler.
    pub(crate) fn admit<'c>(&self, peer: &'c RespPeer) -> Result<RespCall<'c>, RespError> {
        let shared = &*peer.shared;
        let command = &self.command;
        // Check authentication first, because an anonymous client must not even learn which commands exist.
        if self.row.is_none_or(|row| row.kind.contract().needs != Needs::Nothing) {
            auth::permissions_of(&shared.view(), &peer.subject())?;
        }
        let Some(row) = self.row else {
            let name = shown(command.name());
            return Err(RespError::invalid(format!("unknown command '{name}'")));
        };
        if !row.arguments.contains(&command.len()) {
            return Err(RespError::wrong_arity(row.name));
        }
        Ok(RespCall {
            shared,
            peer,
            row,
            number: self.number,
            exec_bytes: None,
        })
    }
}

/// Checks and encodes an XADD outside of a transaction.
pub(crate) async fn prepare_append(peer: &RespPeer, request: &Request) -> Xadd {
    peer.shared.auth.wait_for_permissions().await?;
    xadd(peer, request).await
}

/// Runs any command other than XADD.
pub(crate) async fn execute(peer: &RespPeer, session: &mut RespSession, request: &Request) -> Result<Reply, RespError> {
    if let Err(lags) = peer.shared.auth.wait_for_permissions().await {
        // This member's permissions are outdated, so refuse the command. If the command is EXEC, discard the
        // transaction. Otherwise mark any open transaction as failed, so that EXEC does not run it with this command
        // missing.
        session.transaction.take_if(|_| request.is_exec());
        session.transaction.iter_mut().for_each(Transaction::refuse);
        return Err(lags.into());
    }
    let call = request.admit(peer)?;
    if request.is_exec() {
        return transaction::exec(peer, session).await;
    }
    run(&call, session, &request.command).await
}

/// Runs a command other than XADD and EXEC.
pub(crate) async fn run(call: &RespCall<'_>, session: &mut RespSession, command: &Command) -> Result<Reply, RespError> {
    barrier::before(call, command).await?;
    match call.row.kind {
        CommandKind::Auth => session::auth(call, command).await,
        CommandKind::Hello => session::hello(call, session, command).await,
        CommandKind::Reset => Ok(session::reset(call, session)),
        CommandKind::Quit => {
            session.is_closing = true;
            Ok(Reply::Simple("OK"))
        }
        CommandKind::Ping => Ok(session::ping(command)),
        CommandKind::Echo => Ok(Reply::Bulk(command.argument(1).to_vec().into())),
        CommandKind::Select => session::select(command),
        CommandKind::Client => session::client(call, session, command),
        CommandKind::Command => session::command(command),
        CommandKind::Info => Ok(session::info(call, command)),
        CommandKind::Exists => read::exists(call, command).await,
        CommandKind::Type => read::kind(call, command),
        CommandKind::Xlen => read::xlen(call, command).await,
        CommandKind::Xrange | CommandKind::Xrevrange => read::xrange(call, command).await,
        CommandKind::Xinfo => read::xinfo(call, command).await,
        CommandKind::Xread => xread(call, command, session.protocol).await,
        CommandKind::Xtrim => xtrim(call, command).await,
        CommandKind::Xgroup => groups::xgroup(call, command).boxed().await,
        CommandKind::Xreadgroup => groups::xreadgroup(call, command, session.protocol).boxed().await,
        CommandKind::Xack => groups::xack(call, command).boxed().await,
        CommandKind::Xpending => groups::xpending(call, command).boxed().await,
        CommandKind::Xclaim => groups::xclaim(call, command).boxed().await,
        CommandKind::Xautoclaim => groups::xautoclaim(call, command).boxed().await,
        CommandKind::Script => locks::script(command),
        CommandKind::Set | CommandKind::Evalsha => Err(locks::not_supported(call.row.name)),
        CommandKind::Multi => transaction::multi(session),
        CommandKind::Discard => transaction::discard(session),
        // XADD and EXEC never get here, because `prepare_append` and `execute` handle them.
        CommandKind::Xadd | CommandKind::Exec => Err(RespError::invalid("internal error: the command has no handler")),
        CommandKind::Refused(why) => Err(RespError::not_supported(call.row.name, why)),
    }
}
