//! Commands of the interactive shell, such as `\d`. They need no semicolon. Many have the names that psql gives them.

use super::grammar;
use cluster::catalog::identifier::Identifier;
use ql::Value;

/// The text of `\?`. Completion takes the names of the commands from it.
const HELP: &str = "\
Statements end with a semicolon and may span lines. Tab completes, Ctrl-C drops the input or ends a wait.
  READ FROM payments LAST 10;   READ FROM payments FOLLOW;   INFO FOR TOPIC payments;
  \\d [TOPIC]     topics, or the partitions of one
  \\dg [GROUP]    consumer groups, or the lag of one in each partition
  \\du            users
  \\l             namespaces and their databases
  \\c NS[.DB]     select a namespace, or a database
  \\status        the health of the store, with advice for each problem
  \\x             switch between tables and lists
  \\a             switch between tables and TessariQL output, which is exact and has all ids
  \\h [WORDS]     the syntax of statements: \\h ALTER TOPIC
  \\q             quit (also exit or Ctrl-D)
";

/// A command of the interactive shell.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    Exit,
    /// Prints this text.
    Say(String),
    /// Runs this script.
    Run(String),
    Databases,
    Status,
    ToggleLists,
    ToggleTables,
}

/// Parses a line as a shell command. Returns `None` if the line is TessariQL.
pub(super) fn parse(line: &str) -> Option<Command> {
    let line = line.trim().trim_end_matches(';').trim_end();
    let (name, argument) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let argument = argument.trim();
    let name = name.to_ascii_lowercase();
    Some(match (name.as_str(), argument) {
        ("exit" | "quit" | "\\q", "") => Command::Exit,
        ("help" | "\\h" | "\\?", words) => Command::Say(help(words)),
        ("\\d" | "\\dt", "") => Command::Run("INFO FOR TOPICS".to_owned()),
        ("\\d" | "\\dt", topic) => Command::Run(format!("INFO FOR TOPIC {topic}")),
        ("\\dg", "") => Command::Run("INFO FOR GROUPS".to_owned()),
        ("\\dg", group) => {
            let group = Value::from(group.trim_matches('\''));
            Command::Run(format!("INFO FOR GROUP {group}"))
        }
        ("\\du", "") => Command::Run("INFO FOR USERS".to_owned()),
        ("\\c", "") => Command::Say("\\c needs a name, such as \\c shop or \\c shop.orders\n".to_owned()),
        ("\\c", scope) => Command::Run(select(scope)),
        ("\\l", "") => Command::Databases,
        ("\\status", "") => Command::Status,
        ("\\x", "") => Command::ToggleLists,
        ("\\a", "") => Command::ToggleTables,
        (name, _) if name.starts_with('\\') => Command::Say(format!("{line} is not a command; \\? lists them\n")),
        _ => return None,
    })
}

fn select(scope: &str) -> String {
    let (namespace, database) = scope.split_once('.').unwrap_or((scope, ""));
    let quoted = |name: &str| Identifier(name.trim_matches('`')).to_string();
    match database {
        "" => format!("USE NAMESPACE {}", quoted(namespace)),
        database => format!("USE NAMESPACE {} DATABASE {}", quoted(namespace), quoted(database)),
    }
}

fn help(words: &str) -> String {
    if words.is_empty() {
        return HELP.to_owned();
    }
    let forms: String = grammar::forms(words).map(|form| format!("  {form}\n")).collect();
    if forms.is_empty() {
        format!("no statement has the words {words}; \\h lists all commands\n")
    } else {
        forms
    }
}

/// The names of all commands.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let words = HELP.lines().filter_map(|line| line.split_whitespace().next());
    words.filter(|word| word.starts_with('\\')).chain(["\\?", "\\dt"])
}

/// Returns the kind of name that the line's shell command takes as its argument, for completion. Returns `Some(None)`
/// if there is no name to complete, and `None` if the line is not a shell command.
pub(super) fn argument(line: &str) -> Option<Option<&'static str>> {
    let name = line.split_whitespace().next().filter(|name| name.starts_with('\\'))?;
    Some(match name {
        "\\d" => Some("<topic>"),
        "\\dg" => Some("<group>"),
        "\\c" => Some("<namespace>"),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_need_no_semicolon() {
        let run = |script: &str| Some(Command::Run(script.to_owned()));
        for (line, command) in [
            (" EXIT; ", Some(Command::Exit)),
            ("\\q", Some(Command::Exit)),
            ("exit the = 1", None),
            ("INFO FOR STORE;", None),
            ("", None),
            ("\\d", run("INFO FOR TOPICS")),
            ("\\d shop.orders.`a-b`;", run("INFO FOR TOPIC shop.orders.`a-b`")),
            ("\\dg it's", run("INFO FOR GROUP 'it\\'s'")),
            ("\\dg 'billing'", run("INFO FOR GROUP 'billing'")),
            ("\\c my-shop", run("USE NAMESPACE `my-shop`")),
            ("\\c shop.`a-b`", run("USE NAMESPACE shop DATABASE `a-b`")),
            ("\\x", Some(Command::ToggleLists)),
        ] {
            assert_eq!(parse(line), command, "{line}");
        }
    }

    #[test]
    fn help_lists_commands_and_forms_and_says_what_is_unknown() {
        let said = |line: &str| match parse(line) {
            Some(Command::Say(text)) => text,
            other => panic!("{line}: {other:?}"),
        };
        assert!(said("\\?").contains("\\du") && said("help").contains("Tab completes"));
        assert_eq!(
            said("help drop topic;"),
            "  DROP GROUP 'workers' ON TOPIC <topic>\n  DROP TOPIC <topic>\n"
        );
        assert!(said("\\h nonsense").contains("no statement has the words nonsense"));
        assert!(said("\\z 1").starts_with("\\z 1 is not a command"));
        for name in names() {
            let is_unknown = matches!(parse(name), Some(Command::Say(text)) if text.contains("is not a command"));
            assert!(!is_unknown, "{name}");
        }
    }
}
