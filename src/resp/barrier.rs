//! Prevents replies that are based on an outdated catalog. Such a reply could wrongly report a key or group as missing,
//! and Redis clients do not retry after that error.

use crate::call::RespCall;
use crate::decode::Command;
use crate::errors::RespError;
use crate::groups::knows_group;
use crate::keys::Key;
use crate::table::CommandKind;
use crate::xread::XreadArguments;
use auth::Action;
use futures::FutureExt;

/// Takes a read barrier on the catalog if the command needs one. Frequent commands, such as XREAD and XACK, usually
/// skip the barrier. They take it only if their stream, group or permission is missing from the local catalog, because
/// that catalog may just be outdated.
pub(crate) async fn before(call: &RespCall<'_>, command: &Command) -> Result<(), RespError> {
    use CommandKind::*;
    let needs_barrier = match call.row.kind {
        Exists | Type | Xgroup | Xinfo | Xlen | Xpending | Xrange | Xrevrange | Xtrim => true,
        Xack | Xautoclaim | Xclaim => !knows_group(call, command.argument(1), command.argument(2)),
        Xread | Xreadgroup => XreadArguments::parse(command).is_ok_and(|read| {
            read.streams.iter().any(|(key, _)| match read.group {
                Some((group, _)) => !knows_group(call, key, group),
                None => !knows_stream(call, key),
            })
        }),
        // XADD needs no barrier here. Before its handler refuses a command, it takes a read barrier itself and repeats
        // its checks.
        Xadd => false,
        Auth | Client | Command | Discard | Echo | Evalsha | Exec | Hello | Info | Multi | Ping | Quit | Reset
        | Script | Select | Set | Refused(_) => false,
    };
    if needs_barrier {
        call.shared.broker.catalog().confirm().boxed().await?;
    }
    Ok(())
}

fn knows_stream(call: &RespCall<'_>, key: &[u8]) -> bool {
    let Ok(Some(topic)) = call.topic(Action::Read, key) else {
        return false;
    };
    Key::parse(key).stream_of(&topic).is_ok()
}
