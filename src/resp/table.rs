//! The command table: what COMMAND reports, and the handler of each command. See also [`super::contract`].

use std::ops::RangeInclusive;

/// Identifies a supported Redis command, and thus the code that handles it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandKind {
    Auth,
    Client,
    Command,
    Discard,
    Echo,
    Evalsha,
    Exec,
    Exists,
    Hello,
    Info,
    Multi,
    Ping,
    Quit,
    Reset,
    Script,
    Select,
    Set,
    Type,
    Xack,
    Xadd,
    Xautoclaim,
    Xclaim,
    Xgroup,
    Xinfo,
    Xlen,
    Xpending,
    Xrange,
    Xread,
    Xreadgroup,
    Xrevrange,
    Xtrim,
    /// An unsupported command, with the reason that the error reply gives.
    Refused(&'static str),
}

impl CommandKind {
    /// True if the command runs at once after MULTI, instead of being queued.
    pub(crate) fn runs_within_transaction(self) -> bool {
        matches!(
            self,
            Self::Multi | Self::Exec | Self::Discard | Self::Quit | Self::Reset
        )
    }
}

#[derive(Debug)]
pub(crate) struct CommandRow {
    /// The command's name, in lower case.
    pub name: &'static str,
    /// Number of arguments, including the name.
    pub arguments: RangeInclusive<usize>,
    pub flags: &'static [&'static str],
    /// The indexes of the first and last key, and the step between keys, as COMMAND reports them. All are zero if the
    /// command has no keys, or if their indexes vary.
    pub keys: (i64, i64, i64),
    pub kind: CommandKind,
}

const APPEND_ONLY: &str = "a topic is append-only; XTRIM or the topic's RETAIN removes its oldest entries";
const NO_CONDITIONS: &str = "transactions can't be made conditional; MULTI and EXEC work without it";

const UNLIMITED: usize = usize::MAX;
const READ: &[&str] = &["readonly"];
const FAST: &[&str] = &["readonly", "fast"];
const BLOCKING: &[&str] = &["readonly", "blocking", "movablekeys"];
const WRITE: &[&str] = &["write"];
const BLOCKING_WRITE: &[&str] = &["write", "blocking", "movablekeys"];
const NO_FLAGS: &[&str] = &[];
const CONTROL: &[&str] = &["fast"];
const NO_AUTH: &[&str] = &["fast", "no_auth"];
const KEY: (i64, i64, i64) = (1, 1, 1);
const NO_KEY: (i64, i64, i64) = (0, 0, 0);

const fn row(
    name: &'static str,
    arguments: RangeInclusive<usize>,
    flags: &'static [&'static str],
    keys: (i64, i64, i64),
    kind: CommandKind,
) -> CommandRow {
    CommandRow {
        name,
        arguments,
        flags,
        keys,
        kind,
    }
}

const fn refused(name: &'static str, why: &'static str) -> CommandRow {
    row(name, 1..=UNLIMITED, NO_FLAGS, NO_KEY, CommandKind::Refused(why))
}

/// All commands, sorted by name.
pub(crate) const TABLE: &[CommandRow] = &[
    row("auth", 2..=3, NO_AUTH, NO_KEY, CommandKind::Auth),
    row("client", 2..=UNLIMITED, NO_FLAGS, NO_KEY, CommandKind::Client),
    row("command", 1..=UNLIMITED, NO_FLAGS, NO_KEY, CommandKind::Command),
    refused("del", APPEND_ONLY),
    row("discard", 1..=1, CONTROL, NO_KEY, CommandKind::Discard),
    row("echo", 2..=2, FAST, NO_KEY, CommandKind::Echo),
    row("evalsha", 3..=UNLIMITED, NO_FLAGS, NO_KEY, CommandKind::Evalsha),
    row("exec", 1..=1, CONTROL, NO_KEY, CommandKind::Exec),
    row("exists", 2..=UNLIMITED, FAST, (1, -1, 1), CommandKind::Exists),
    row("hello", 1..=UNLIMITED, NO_AUTH, NO_KEY, CommandKind::Hello),
    row("info", 1..=UNLIMITED, NO_FLAGS, NO_KEY, CommandKind::Info),
    row("multi", 1..=1, CONTROL, NO_KEY, CommandKind::Multi),
    row("ping", 1..=2, FAST, NO_KEY, CommandKind::Ping),
    row("quit", 1..=UNLIMITED, NO_AUTH, NO_KEY, CommandKind::Quit),
    row("reset", 1..=1, NO_AUTH, NO_KEY, CommandKind::Reset),
    row("script", 2..=UNLIMITED, NO_FLAGS, NO_KEY, CommandKind::Script),
    row("select", 2..=2, FAST, NO_KEY, CommandKind::Select),
    row("set", 3..=UNLIMITED, NO_FLAGS, NO_KEY, CommandKind::Set),
    row("type", 2..=2, FAST, KEY, CommandKind::Type),
    refused("unlink", APPEND_ONLY),
    refused("watch", NO_CONDITIONS),
    row("xack", 4..=UNLIMITED, WRITE, KEY, CommandKind::Xack),
    refused("xackdel", APPEND_ONLY),
    row("xadd", 5..=UNLIMITED, WRITE, KEY, CommandKind::Xadd),
    row("xautoclaim", 6..=UNLIMITED, WRITE, KEY, CommandKind::Xautoclaim),
    row("xclaim", 6..=UNLIMITED, WRITE, KEY, CommandKind::Xclaim),
    refused("xdel", APPEND_ONLY),
    refused("xdelex", APPEND_ONLY),
    row("xgroup", 2..=UNLIMITED, WRITE, (2, 2, 1), CommandKind::Xgroup),
    row("xinfo", 2..=UNLIMITED, READ, (2, 2, 1), CommandKind::Xinfo),
    row("xlen", 2..=2, FAST, KEY, CommandKind::Xlen),
    row("xpending", 3..=UNLIMITED, READ, KEY, CommandKind::Xpending),
    row("xrange", 4..=6, READ, KEY, CommandKind::Xrange),
    row("xread", 4..=UNLIMITED, BLOCKING, NO_KEY, CommandKind::Xread),
    row(
        "xreadgroup",
        7..=UNLIMITED,
        BLOCKING_WRITE,
        NO_KEY,
        CommandKind::Xreadgroup,
    ),
    row("xrevrange", 4..=6, READ, KEY, CommandKind::Xrevrange),
    refused("xsetid", APPEND_ONLY),
    row("xtrim", 4..=UNLIMITED, WRITE, KEY, CommandKind::Xtrim),
];

/// An upper bound on the length of the command names in the table.
const MAX_NAME_BYTES: usize = 16;

/// Finds a command and its index. Names are case-insensitive.
pub(crate) fn find(name: &[u8]) -> Option<(usize, &'static CommandRow)> {
    if name.len() > MAX_NAME_BYTES {
        return None;
    }
    let name = name.to_ascii_lowercase();
    let at = TABLE.binary_search_by(|row| row.name.as_bytes().cmp(&name)).ok()?;
    Some((at, &TABLE[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_in_order_and_found_in_any_case() {
        assert!(TABLE.is_sorted_by_key(|row| row.name));
        for (at, row) in TABLE.iter().enumerate() {
            assert!(row.name.len() <= MAX_NAME_BYTES && *row.arguments.start() >= 1 && !row.arguments.is_empty());
            let found = find(row.name.to_ascii_uppercase().as_bytes());
            assert_eq!(found.map(|(number, row)| (number, row.name)), Some((at, row.name)));
        }
        assert!(find(b"get").is_none() && find(&[b'x'; 1000]).is_none());
    }
}
