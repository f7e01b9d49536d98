//! Commands about the connection and the server.

use super::call::{RespCall, RespSession};
use super::decode::Command;
use super::errors::{ErrorWord, RespError};
use super::keys::shown;
use super::number::integer;
use super::reply::{Reply, RespVersion};
use super::table::{CommandKind, CommandRow, TABLE, find};
use auth::{AuthenticationError, Subject};
use std::time::Duration;

/// The Redis version reported to clients.
const REDIS_VERSION: &str = "7.2.0";
/// Delay of the reply to a failed authentication, to slow down password guessing.
const REFUSAL_PAUSE: Duration = Duration::from_millis(100);
const MAX_CLIENT_NAME_BYTES: usize = 256;

/// Handles `AUTH user password`.
pub(crate) async fn auth(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    match (command.get(1), command.get(2)) {
        (Some(user), Some(password)) => authenticate(call, user, password).await,
        _ => Err(RespError::invalid(
            "AUTH needs a user and a password: there is no default user",
        )),
    }?;
    Ok(Reply::Simple("OK"))
}

async fn authenticate(call: &RespCall<'_>, user: &[u8], password: &[u8]) -> Result<(), RespError> {
    let shared = call.shared;
    let peer = call.peer;
    if shared.is_open() {
        // The store has no users, so credentials are ignored.
        return Ok(());
    }
    let authenticated = match std::str::from_utf8(user) {
        Ok(user) => shared.auth.authenticate(user, password, &peer.origin()).await,
        // A name that is not valid UTF-8 can't belong to any user.
        Err(_) => Err(AuthenticationError::Refused),
    };
    if authenticated.is_err() {
        let pause = tokio::time::sleep(REFUSAL_PAUSE);
        shared.stopping.run_until_cancelled(pause).await;
    }
    let before = peer.subject();
    peer.set_subject(Subject::User(authenticated?));
    // Check that the user still exists. Connections are notified when their user is dropped, but this connection would
    // have missed a drop that happened while the password was being checked.
    if auth::permissions_of(&shared.view(), &peer.subject()).is_err() {
        peer.set_subject(before);
        return Err(AuthenticationError::Refused.into());
    }
    Ok(())
}

/// HELLO [version [AUTH user password] [SETNAME name]].
pub(crate) async fn hello(
    call: &RespCall<'_>,
    session: &mut RespSession,
    command: &Command,
) -> Result<Reply, RespError> {
    let protocol = match command.get(1) {
        None => session.protocol,
        Some(version) => match integer(version) {
            Some(2) => RespVersion::Two,
            Some(3) => RespVersion::Three,
            Some(_) => return Err(RespError::new(ErrorWord::NoProto, "unsupported protocol version")),
            None => return Err(RespError::invalid("Protocol version is not an integer or out of range")),
        },
    };
    let mut credentials = None;
    let mut name = None;
    let mut arguments = command.from(2);
    // Don't quote the option in the error: it may be part of a password.
    let syntax = || RespError::invalid("syntax error in HELLO");
    while let Some(option) = arguments.next() {
        let mut value = || arguments.next().ok_or_else(syntax);
        match option.to_ascii_lowercase().as_slice() {
            b"auth" => credentials = Some((value()?, value()?)),
            b"setname" => name = Some(client_name(value()?)?),
            _ => return Err(syntax()),
        }
    }
    if let Some((user, password)) = credentials {
        authenticate(call, user, password).await?;
    }
    if auth::permissions_of(&call.shared.view(), &call.peer.subject()).is_err() {
        let why = "HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
                   <pass> option can be used to authenticate the client and select the RESP protocol version at the \
                   same time";
        return Err(RespError::new(ErrorWord::NoAuth, why));
    }
    session.protocol = protocol;
    if let Some(name) = name {
        session.name = name;
    }
    let facts = [
        ("server", Reply::text("tessaridb")),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::Int(protocol as i64)),
        ("id", number(session)),
        ("mode", Reply::text("standalone")),
        ("role", Reply::text("master")),
        ("modules", Reply::Array(Vec::new())),
    ];
    Ok(Reply::Map(facts.into()))
}

/// RESET: restores the initial state of the connection.
pub(crate) fn reset(call: &RespCall<'_>, session: &mut RespSession) -> Reply {
    session.transaction = None;
    call.peer.set_subject(Subject::Anonymous);
    session.protocol = RespVersion::Two;
    session.name.clear();
    Reply::Simple("RESET")
}

/// PING [text].
pub(crate) fn ping(command: &Command) -> Reply {
    match command.get(1) {
        None => Reply::Simple("PONG"),
        Some(text) => Reply::Bulk(text.to_vec().into()),
    }
}

/// SELECT 0: there is only one Redis database.
pub(crate) fn select(command: &Command) -> Result<Reply, RespError> {
    match command.get(1) {
        Some(b"0") => Ok(Reply::Simple("OK")),
        _ => Err(RespError::invalid("DB index is out of range: the only database is 0")),
    }
}

fn number(session: &RespSession) -> Reply {
    Reply::Int(i64::try_from(session.number).unwrap_or(i64::MAX))
}

/// True if the text has only printable ASCII without spaces.
fn is_plain(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

fn client_name(name: &[u8]) -> Result<String, RespError> {
    match std::str::from_utf8(name) {
        Ok(text) if name.len() <= MAX_CLIENT_NAME_BYTES && is_plain(name) => Ok(text.to_owned()),
        _ => Err(RespError::invalid(
            "Client names cannot contain spaces, newlines or special characters.",
        )),
    }
}

/// CLIENT ID, GETNAME, SETNAME, SETINFO, INFO.
pub(crate) fn client(call: &RespCall<'_>, session: &mut RespSession, command: &Command) -> Result<Reply, RespError> {
    let subcommand = command.argument(1);
    match (subcommand.to_ascii_lowercase().as_slice(), command.len()) {
        (b"id", 2) => Ok(number(session)),
        (b"getname", 2) => Ok(match session.name.as_str() {
            "" => Reply::Null,
            name => Reply::text(name),
        }),
        (b"setname", 3) => {
            session.name = client_name(command.argument(2))?;
            Ok(Reply::Simple("OK"))
        }
        (b"setinfo", 4) => match command.argument(2).to_ascii_lowercase().as_slice() {
            option @ (b"lib-name" | b"lib-ver") if !is_plain(command.argument(3)) => {
                let option = String::from_utf8_lossy(option);
                Err(RespError::invalid(format!(
                    "{option} cannot contain spaces, newlines or special characters."
                )))
            }
            option @ (b"lib-name" | b"lib-ver") => {
                let text = command.argument(3).iter().take(MAX_CLIENT_NAME_BYTES);
                let text: String = text.copied().map(char::from).collect();
                match option {
                    b"lib-name" => session.library_name = text,
                    _ => session.library_version = text,
                }
                call.peer
                    .meter
                    .set_library(&session.library_name, &session.library_version);
                Ok(Reply::Simple("OK"))
            }
            _ => Err(RespError::invalid("Unrecognized option: use LIB-NAME or LIB-VER")),
        },
        (b"info", 2) => {
            let user = match call.peer.subject() {
                Subject::User(user) => user.name.to_string(),
                Subject::Anonymous | Subject::LocalShell => "default".to_owned(),
            };
            let version = session.protocol as u8;
            // Clients parse the line into a fixed structure, so it also has the fields that mean nothing here.
            Ok(Reply::text(format!(
                "id={} addr={} laddr= fd=-1 name={} age=0 idle=0 flags=N db=0 sub=0 psub=0 ssub=0 multi=-1 watch=0 \
                 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 omem-shared=0 \
                 omem-unshared=0 tot-mem=0 events=r cmd=client|info user={user} redir=-1 resp={version} lib-name={} \
                 lib-ver={} io-thread=0 tot-net-in=0 tot-net-out=0 tot-cmds=0 read-events=0 avg-pipeline-len-sum=0 \
                 avg-pipeline-len-cnt=0\n",
                session.number, call.peer.remote, session.name, session.library_name, session.library_version
            )))
        }
        _ => Err(unknown_subcommand("CLIENT", subcommand)),
    }
}

pub(crate) fn unknown_subcommand(of: &str, subcommand: &[u8]) -> RespError {
    let shown = shown(subcommand);
    RespError::invalid(format!(
        "unknown subcommand or wrong number of arguments for '{shown}' of {of}"
    ))
}

/// INFO [section ..]: returns the server section. All other sections are empty.
pub(crate) fn info(call: &RespCall<'_>, command: &Command) -> Reply {
    let requested = |section: &[u8]| {
        let known: [&[u8]; 4] = [b"server", b"default", b"all", b"everything"];
        known.iter().any(|known| section.eq_ignore_ascii_case(known))
    };
    if command.len() > 1 && !command.from(1).any(requested) {
        return Reply::text("");
    }
    let store = call.shared.view().store().unwrap_or_default();
    Reply::text(format!(
        "# Server\r\nserver_name:tessaridb\r\ntessaridb_version:{}\r\nredis_version:{REDIS_VERSION}\r\n\
         redis_mode:standalone\r\nos:{}\r\narch_bits:{}\r\nprocess_id:{}\r\nrun_id:{}\r\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        usize::BITS,
        std::process::id(),
        store.simple(),
    ))
}

/// Handles COMMAND and its subcommands COUNT, LIST, INFO and DOCS. The reply to DOCS is always empty.
pub(crate) fn command(command: &Command) -> Result<Reply, RespError> {
    const MAX_DESCRIBED: usize = 500;
    let supported = || TABLE.iter().filter(|row| !matches!(row.kind, CommandKind::Refused(_)));
    let subcommand = command.argument(1);
    match (subcommand.to_ascii_lowercase().as_slice(), command.len()) {
        (b"count", 2) => Ok(Reply::Int(supported().count() as i64)),
        (b"list", 2) => Ok(Reply::Array(supported().map(|row| Reply::text(row.name)).collect())),
        (b"docs", _) => Ok(Reply::Map(Vec::new())),
        (_, 1) | (b"info", 2) => Ok(Reply::Array(supported().map(described).collect())),
        (b"info", names) if names > 2 + MAX_DESCRIBED => Err(RespError::invalid(format!(
            "COMMAND INFO takes at most {MAX_DESCRIBED} names"
        ))),
        (b"info", _) => {
            let known = |name| find(name).filter(|(_, row)| !matches!(row.kind, CommandKind::Refused(_)));
            let rows = command
                .from(2)
                .map(|name| known(name).map_or(Reply::NullArray, |(_, row)| described(row)));
            Ok(Reply::Array(rows.collect()))
        }
        _ => Err(unknown_subcommand("COMMAND", subcommand)),
    }
}

fn described(row: &CommandRow) -> Reply {
    let (min, max) = row.arguments.clone().into_inner();
    let arity = if min == max { min as i64 } else { -(min as i64) };
    let (first, last, step) = row.keys;
    Reply::Array(vec![
        Reply::text(row.name),
        Reply::Int(arity),
        Reply::Array(row.flags.iter().copied().map(Reply::Simple).collect()),
        Reply::Int(first),
        Reply::Int(last),
        Reply::Int(step),
        // The ACL categories, tips, key specifications and subcommands.
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
    ])
}
