//! The parser. The entry point is [`parse`]. A script with any error is refused as a whole.

mod advice;
mod backup;
mod budget;
mod data;
mod declare;
mod delete;
mod literal;
mod member;
mod queue;
mod quota;
mod records;
mod setup;
mod tokens;
mod topic;
mod user;

use super::ast::{Administration, BackupStatement, Declaration, Info, LocatedStatement, QueueAction, Statement};
use super::error::{Error, ErrorKind, Span};
use super::lexer::{Lexer, Token};
use super::value::Value;
use budget::ScriptSize;
use cluster::catalog::ObjectKind;
use connections::ResponseReservation;
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) use budget::MAX_UNRESERVED_MEMORY;

/// Maximum size of a script in bytes.
pub const MAX_SCRIPT: usize = 16 * 1024 * 1024;
/// Maximum nesting depth of arrays and objects.
pub const MAX_DEPTH: usize = 64;

/// Maximum number of values in a script and its parameters, so that 16 MiB of `0,0,0,..` don't take many times that in
/// memory. A parameter counts once, and again at each use. A non-empty object and a row of INSERT each count as 16
/// values.
pub const MAX_VALUES: usize = 1_000_000;

/// Maximum number of statements in a script.
pub const MAX_STATEMENTS: usize = 100_000;
/// Maximum number of statements in a script that ask all members for a report. Their cost does not show in their size.
const MAX_REPORTS: usize = 10;

/// The longest time that a WAIT clause may give. It also limits the total wait of all statements in a script.
pub const MAX_WAIT: Duration = Duration::from_secs(30);

/// The first words of all statements.
const VERBS: [&str; 27] = [
    "USE", "DEFINE", "ALTER", "DROP", "CREATE", "INSERT", "UPDATE", "UPSERT", "DELETE", "PRODUCE", "READ", "RESET",
    "GRANT", "REVOKE", "INFO", "BEGIN", "COMMIT", "CANCEL", "BACKUP", "CHECK", "RESTORE", "ACK", "NACK", "COPY",
    "TRIM", "PLAN", "APPLY",
];

/// Values of `$name`, by name.
pub type Parameters = BTreeMap<String, Value>;

/// Parses a script and replaces each `$name` by its value in `parameters`.
pub fn parse(script: &str, parameters: &Parameters) -> Result<Vec<LocatedStatement>, Error> {
    parse_measured(script.as_bytes(), parameters, None).map(|(statements, _)| statements)
}

/// Parses a script from bytes. Large values take their memory from `reservation` before they are built. Also returns
/// the approximate memory of the statements that is not reserved yet, in bytes. A statement's result may repeat values
/// from the script, so the estimate includes room for such copies.
pub(crate) fn parse_measured(
    script: &[u8],
    parameters: &Parameters,
    reservation: Option<&ResponseReservation>,
) -> Result<(Vec<LocatedStatement>, usize), Error> {
    let script = text(script)?;
    if script.len() > MAX_SCRIPT {
        return Err(ErrorKind::ScriptTooLarge(MAX_SCRIPT).into());
    }
    let mut parser = Parser::new(script, parameters);
    parser.reservation = reservation;
    for value in parameters.values() {
        // A script and its parameters may together contain at most `MAX_VALUES` values, so count the values in this
        // parameter. The parameter's size in bytes was already checked when the parameter was parsed.
        let values = ScriptSize::values(ScriptSize::of(value).values);
        parser.grow(values, Span::default()).map_err(|error| error.kind)?;
    }
    let mut statements = Vec::new();
    let mut group = None;
    let mut reports = 0;
    loop {
        while parser.eat_mark(';')? {}
        if parser.peek()?.0 == Token::End {
            break;
        }
        let start = parser.peek()?.1.start;
        let is_in_setup = parser.is_in_setup;
        let statement = parser.statement()?;
        let span = parser.since(start);
        if is_in_setup {
            setup::check(&statement).map_err(|kind| kind.at(span))?;
        }
        let invalid = |why| Err(ErrorKind::InvalidGroup(why).at(span));
        match (&statement, group) {
            (Statement::Begin, None) => group = Some(span),
            (Statement::Begin, Some(_)) => return invalid("BEGIN can't be nested"),
            (Statement::Commit | Statement::Cancel, Some(_)) => group = None,
            (Statement::Commit | Statement::Cancel, None) => return invalid("there is no BEGIN before this"),
            (Statement::Use { .. } | Statement::Declare(_) | Statement::Administer(_), _) | (_, None) => {}
            (Statement::Queue(statement), _)
                if matches!(
                    statement.action,
                    QueueAction::Define(_) | QueueAction::Alter(_) | QueueAction::Drop
                ) => {}
            (_, Some(_)) => return invalid("only USE and declarations are allowed between BEGIN and COMMIT"),
        }
        if statements.len() == MAX_STATEMENTS {
            return Err(ErrorKind::TooManyStatements(MAX_STATEMENTS).at(span));
        }
        if matches!(
            statement,
            Statement::Info(Info::Clients(_) | Info::Load | Info::Diagnostics)
        ) {
            reports += 1;
            if reports > MAX_REPORTS {
                let why = format!("a script may have at most {MAX_REPORTS} of INFO FOR CLIENTS, LOAD and DIAGNOSTICS");
                return Err(ErrorKind::InvalidValue(why).at(span));
            }
        }
        let if_exists = std::mem::take(&mut parser.has_if_exists);
        statements.push(LocatedStatement {
            span,
            statement,
            if_exists,
        });
        if parser.peek()?.0 != Token::End && !parser.eat_mark(';')? {
            return Err(parser.unexpected("`;`"));
        }
    }
    let memory = 2 * script.len() + size_of_val(&statements[..]) + parser.script_size.memory();
    match group {
        Some(span) => Err(ErrorKind::InvalidGroup("there is no COMMIT or CANCEL for this BEGIN").at(span)),
        None => Ok((setup::nest(statements), memory - parser.reserved)),
    }
}

/// Parses a script from bytes.
pub fn parse_bytes(script: &[u8], parameters: &Parameters) -> Result<Vec<LocatedStatement>, Error> {
    parse(text(script)?, parameters)
}

fn text(script: &[u8]) -> Result<&str, Error> {
    std::str::from_utf8(script).map_err(|error| {
        let start = error.valid_up_to();
        let end = start + error.error_len().unwrap_or(script.len() - start);
        ErrorKind::InvalidValue("a script must be UTF-8".to_owned()).at(Span { start, end })
    })
}

/// Whether a shell may run the script that was typed so far: it ends with a semicolon that is outside any string and
/// any `BEGIN .. COMMIT` block. Also true for a lexer error that more input can't fix, so that the error is shown.
pub fn is_complete(script: &str) -> bool {
    let mut lexer = Lexer::new(script);
    let mut at_start = true;
    let mut in_group = false;
    loop {
        match lexer.next() {
            Ok((Token::End, _)) => return at_start && !in_group,
            Ok((Token::Mark(';'), _)) => at_start = true,
            Ok((Token::Word(word), _)) if at_start => {
                at_start = false;
                in_group = match word.to_ascii_uppercase().as_str() {
                    "BEGIN" => true,
                    "COMMIT" | "CANCEL" => false,
                    _ => in_group,
                };
            }
            Ok(_) => at_start = false,
            // The only lexer error that more input can fix is an unclosed string.
            Err(error) => {
                let is_open = |span: Span| span.end == script.len() && lexer.text(span).starts_with(['\'', '"']);
                return !error.span.is_some_and(is_open);
            }
        }
    }
}

/// The approximate memory of a value and of its printed text together, in bytes.
pub(crate) fn value_memory(value: &Value) -> usize {
    ScriptSize::of(value).memory()
}

/// Parses a single literal, such as a parameter's value.
pub fn parse_literal(source: &str) -> Result<Value, Error> {
    literal(source, &mut ScriptSize::default())
}

/// Parses a value that a node has printed. A message in a response may be larger and deeper than a script may be.
pub fn parse_printed(source: &str) -> Option<Value> {
    let none = Parameters::new();
    let mut parser = Parser::new(source, &none);
    parser.is_response = true;
    let value = parser.value(0).ok()?;
    (parser.peek().ok()?.0 == Token::End).then_some(value)
}

/// Parses the parameters of a script, each a literal. Together they have the same limits as a script.
///
/// # Errors
/// A parameter is not a literal, or exceeds a limit. The error message names the parameter.
pub fn parse_parameters(sources: impl IntoIterator<Item = (String, String)>) -> Result<Parameters, Error> {
    let mut parameters = Parameters::new();
    let mut script_size = ScriptSize::default();
    let mut length = 0usize;
    for (name, source) in sources {
        length = length.saturating_add(source.len());
        let value = if length > MAX_SCRIPT {
            Err(Error::from(ErrorKind::ScriptTooLarge(MAX_SCRIPT)))
        } else {
            literal(&source, &mut script_size)
        };
        let value = value.map_err(|error| ErrorKind::InvalidValue(format!("the parameter ${name}: {error}")))?;
        parameters.insert(name, value);
    }
    Ok(parameters)
}

/// Parses a literal and adds its size to `script_size`.
fn literal(source: &str, script_size: &mut ScriptSize) -> Result<Value, Error> {
    if source.len() > MAX_SCRIPT {
        return Err(ErrorKind::ScriptTooLarge(MAX_SCRIPT).into());
    }
    let none = Parameters::new();
    let mut parser = Parser::new(source, &none);
    parser.script_size = *script_size;
    let value = parser.value(0)?;
    *script_size = parser.script_size;
    match parser.peek()?.0 {
        Token::End => Ok(value),
        _ => Err(parser.unexpected("the end of the literal")),
    }
}

struct Parser<'s> {
    lexer: Lexer<'s>,
    /// The next token, if it was peeked.
    ahead: Option<(Token<'s>, Span)>,
    /// The span of the last token consumed.
    last: Span,
    /// The size of the part of the script that has been parsed so far.
    script_size: ScriptSize,
    /// Pays for large values, if the script is parsed in order to run it.
    reservation: Option<&'s ResponseReservation>,
    /// The bytes that the parser has added to `reservation`.
    reserved: usize,
    parameters: &'s Parameters,
    /// Whether the source is part of a response, to which the limits of a script do not apply.
    is_response: bool,
    /// Whether `PLAN` or `APPLY` has been parsed.
    is_in_setup: bool,
    /// Whether the current statement has `IF EXISTS`.
    has_if_exists: bool,
    /// The keywords that the parser has compared with the next token. If none matches, the syntax error suggests the
    /// most similar one.
    tried: Vec<&'static str>,
}

impl<'s> Parser<'s> {
    fn new(source: &'s str, parameters: &'s Parameters) -> Self {
        Self {
            lexer: Lexer::new(source),
            ahead: None,
            last: Span::default(),
            script_size: ScriptSize::default(),
            reservation: None,
            reserved: 0,
            parameters,
            is_response: false,
            is_in_setup: false,
            has_if_exists: false,
            tried: Vec::new(),
        }
    }

    fn statement(&mut self) -> Result<Statement, Error> {
        let (Token::Word(word), span) = *self.peek()? else {
            return Err(self.unexpected("a statement"));
        };
        self.next()?;
        match word.to_ascii_uppercase().as_str() {
            "USE" => self.use_(),
            "DEFINE" => self.define(),
            "ALTER" => self.alter(),
            "DROP" => self.drop_(),
            "CREATE" => self.create(),
            "INSERT" => self.insert(),
            "UPDATE" | "UPSERT" => self.change(),
            "DELETE" => self.delete(),
            "PRODUCE" => self.produce(),
            "READ" if self.eat("OFFSETS")? => self.read_offsets(),
            "READ" if self.eat("BATCHES")? => self.read_batches(),
            "READ" => self.read(),
            "RESET" => self.reset(),
            "COPY" => self.copy_groups(),
            "TRIM" => self.trim(),
            "ACK" => self.ack().map(Statement::Queue),
            "NACK" => self.nack().map(Statement::Queue),
            "GRANT" => Ok(Statement::Administer(Administration::Grant(self.grant("TO")?))),
            "REVOKE" => Ok(Statement::Administer(Administration::Revoke(self.grant("FROM")?))),
            "INFO" => self.info().map(Statement::Info),
            "PLAN" => self.setup(None),
            "APPLY" => self.string().and_then(|plan| self.setup(Some(plan))),
            "BEGIN" => Ok(Statement::Begin),
            "COMMIT" if self.eat("GROUP")? => self.commit_group(),
            "COMMIT" => Ok(Statement::Commit),
            "CANCEL" if self.eat("RESTORE")? => Ok(Statement::Backup(BackupStatement::CancelRestore)),
            "CANCEL" => Ok(Statement::Cancel),
            "BACKUP" => self.backup_store().map(Statement::Backup),
            "CHECK" => self
                .expect("BACKUP")
                .map(|()| Statement::Backup(BackupStatement::Check)),
            "RESTORE" => self.restore().map(Statement::Backup),
            _ => {
                self.tried = VERBS.to_vec();
                let expected = "a statement (USE, DEFINE, ALTER, DROP, CREATE, INSERT, READ, INFO, ..)";
                Err(advice::with_equivalent(self.unexpected_at(expected, span), word))
            }
        }
    }

    fn define(&mut self) -> Result<Statement, Error> {
        match self.one_of(&["NAMESPACE", "DATABASE", "TOPIC", "REPLICA", "NODE", "USER", "GROUP"])? {
            "GROUP" => self.define_group().map(Statement::Queue),
            "NAMESPACE" => self.define_namespace().map(Statement::Declare),
            "DATABASE" => self.define_database().map(Statement::Declare),
            "TOPIC" => self.define_topic().map(Statement::Declare),
            "REPLICA" => self.define_replica().map(Statement::Administer),
            "NODE" => self.node_roles().map(Statement::Administer),
            _ => self.define_user().map(Statement::Administer),
        }
    }

    fn alter(&mut self) -> Result<Statement, Error> {
        match self.one_of(&["NAMESPACE", "TOPIC", "REPLICA", "STORE", "USER", "QUOTA", "GROUP"])? {
            "GROUP" => self.alter_group().map(Statement::Queue),
            "NAMESPACE" => self.alter_namespace().map(Statement::Declare),
            "TOPIC" => self.alter_topic().map(Statement::Declare),
            "REPLICA" => self.alter_replica().map(Statement::Administer),
            "STORE" => self.alter_store(),
            "QUOTA" => self.alter_quota().map(Statement::Administer),
            _ => self.alter_user().map(Statement::Administer),
        }
    }

    fn drop_(&mut self) -> Result<Statement, Error> {
        let what = self.one_of(&["NAMESPACE", "DATABASE", "TOPIC", "REPLICA", "USER", "GROUP", "OFFSETS"])?;
        self.has_if_exists = self.eat("IF")? && self.expect("EXISTS").map(|()| true)?;
        Ok(match what {
            "GROUP" => self.drop_group()?,
            "OFFSETS" => self.drop_offsets()?,
            "NAMESPACE" => Statement::Declare(Declaration::DropNamespace(self.name(ObjectKind::Namespace)?)),
            "DATABASE" => Statement::Declare(Declaration::DropDatabase(self.name(ObjectKind::Database)?)),
            "TOPIC" => Statement::Declare(Declaration::DropTopic(self.topic()?)),
            "REPLICA" => Statement::Administer(Administration::DropReplica {
                name: self.name(ObjectKind::Replica)?,
                is_forced: self.eat("FORCE")?,
            }),
            _ => Statement::Administer(Administration::DropUser {
                name: self.name(ObjectKind::User)?,
                opens_store: self.eat("OPEN")? && self.expect("STORE").map(|_| true)?,
            }),
        })
    }

    fn info(&mut self) -> Result<Info, Error> {
        self.expect("FOR")?;
        let kinds = [
            "STORE",
            "NAMESPACE",
            "DATABASE",
            "TOPICS",
            "TOPIC",
            "NODE",
            "HEALTH",
            "LOAD",
            "HISTORY",
            "DIAGNOSTICS",
            "USERS",
            "USER",
            "GROUPS",
            "GROUP",
            "QUEUES",
            "QUOTAS",
            "SETUP",
            "CLIENTS",
            "BACKUP",
        ];
        Ok(match self.one_of(&kinds)? {
            "STORE" => Info::Store,
            "NAMESPACE" => Info::Namespace,
            "DATABASE" => Info::Database,
            "TOPICS" => Info::Topics,
            "TOPIC" => Info::Topic(self.topic()?),
            "NODE" => Info::Node,
            "HEALTH" => Info::Health,
            "LOAD" => Info::Load,
            "HISTORY" => Info::History,
            "DIAGNOSTICS" => Info::Diagnostics,
            "QUOTAS" => Info::Quotas,
            "SETUP" => Info::Setup,
            "BACKUP" if self.eat("AT")? => Info::Backup(Some(self.point_in_time()?)),
            "BACKUP" => Info::Backup(None),
            "USERS" => Info::Users,
            "USER" => Info::User(self.name(ObjectKind::User)?),
            "GROUPS" => Info::Groups,
            "CLIENTS" if self.eat("LIMIT")? => Info::Clients(Some(self.count(0, u32::MAX.into())?)),
            "CLIENTS" => Info::Clients(None),
            "QUEUES" => Info::Queues,
            _ => Info::Group(self.string()?),
        })
    }
}
