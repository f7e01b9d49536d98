//! Supports a redis-py lock that is taken and released within one transaction. The task queue library taskiq puts such
//! a lock around XAUTOCLAIM.
//!
//! ```text
//!   MULTI, SET name token NX [PX ms], .., EVALSHA <release> 1 name token, EXEC
//! ```
//!
//! Redis runs a transaction atomically, so no other client ever sees such a lock. The store therefore need not record
//! it. Any other use of SET and EVALSHA is refused.

use super::decode::Command;
use super::dispatch::Request;
use super::errors::RespError;
use super::reply::Reply;
use super::table::CommandKind;

/// The SHA-1 of the Lua script with which redis-py releases a lock. The script deletes the lock's key if the key holds
/// the caller's token.
const RELEASE_SCRIPT: &[u8] = b"c3f8721cbb97f72bc19e972846bd7aaf91901658";

pub(crate) fn not_supported(command: &str) -> RespError {
    RespError::not_supported(command, "all keys are streams, and there are no scripts")
}

/// Handles Redis's `SCRIPT EXISTS sha ..`. Only redis-py's script for releasing a lock is reported as existing.
pub(crate) fn script(command: &Command) -> Result<Reply, RespError> {
    if !command.argument(1).eq_ignore_ascii_case(b"exists") {
        return Err(not_supported("script"));
    }
    Ok(Reply::Array(
        command
            .from(2)
            .map(|sha| Reply::Int((sha == RELEASE_SCRIPT).into()))
            .collect(),
    ))
}

/// Strips the SET and EVALSHA with which redis-py takes and releases a lock around a transaction's commands, if they
/// are present. Returns `None` if the commands use SET or EVALSHA in any other way.
pub(crate) fn without_lock(commands: &[Request]) -> Option<&[Request]> {
    let within = match commands {
        [take, within @ .., release]
            if take.is(CommandKind::Set)
                && release.is(CommandKind::Evalsha)
                && is_pair(&take.command, &release.command) =>
        {
            within
        }
        all => all,
    };
    within
        .iter()
        .all(|request| !request.is(CommandKind::Set) && !request.is(CommandKind::Evalsha))
        .then_some(within)
}

fn is_pair(take: &Command, release: &Command) -> bool {
    let has = |option: &[u8]| take.from(3).any(|given| given.eq_ignore_ascii_case(option));
    let is_lock = has(b"nx") && take.len() == if has(b"px") { 6 } else { 4 };
    is_lock
        && release
            .from(1)
            .eq([RELEASE_SCRIPT, b"1", take.argument(1), take.argument(2)])
}
