//! Runs scripts. The entry point is [`Engine::execute`].
//!
//! The whole script is parsed first. Then its statements run in order. The first error ends the script.
//! The effects of earlier statements remain, and the error has their results.

mod append;
mod backups;
mod barrier;
mod batches;
mod clients;
mod compaction;
mod connectors;
mod consume;
mod contract;
mod copy_group;
mod declare;
mod detached_groups;
mod diagnostics;
mod document_batches;
mod drop_group;
mod explain;
mod failure;
mod grant_notes;
mod grants;
mod groups;
mod health;
mod history;
mod implied_database;
mod info;
mod leader_retry;
mod load;
mod members;
mod message;
mod outcome;
mod permissions;
mod placement;
mod produce;
mod queues;
mod quotas;
mod read;
mod readers;
mod reports;
mod reset;
mod scan;
mod setup;
mod start;
mod topics;
mod trim;
mod wait;

#[cfg(test)]
mod tests;

pub use append::{MessageWriter, too_large};
pub use diagnostics::DiagnosticsReport;
pub use document_batches::{DocumentBatches, EncodedMessage};
pub use info::KafkaListener;
pub use leader_retry::{retry_without_leader, with_commit_timeout};
pub use load::{CpuLoad, DiskLoad, LinkLoad, LoadReport};
pub use message::{field_key, memory as record_memory, record_value};
pub use outcome::{Cut, Note, Outcome, ResultRecord};
pub use placement::partition_of;
pub use queues::check_group_name;
pub use read::DEFAULT_LIMIT;
pub use reports::{MemberReport, Reports};

use super::ast::{Administration, LocatedStatement, Statement};
use super::error::{Code, Error, ErrorKind, ScriptError, Span};
use super::parser::{MAX_WAIT, Parameters};
use crate::parser::{MAX_UNRESERVED_MEMORY, parse_measured, value_memory};
use crate::value::Value;
use crate::{Exports, ReadScope};
use auth::AuditEntry;
use auth::topic_names::TopicNames;
use auth::{Action, Auth, Caller, Subject, permissions_of};
use backup::Backup;
use broker::Broker;
use bytes::Bytes;
use cluster::catalog::{
    CatalogCommand, CatalogError, CatalogFailure, CatalogState, Requester, Scope, Unconfirmed, User,
};
use cluster::membership::{LoadSource, Membership};
use consumer_groups::Coordinator;
use contract::Contract;
use declare::DeclarationGroup;
use detached_groups::ScopeChange;
use futures::future::{BoxFuture, FutureExt};
use groups::GroupDirectory;
use history::TrafficHistory;
use implied_database::ImpliedDatabase;

use connections::{NoMemory, ResponseReservation, SharedLimit};
use members::MemberDirectory;
use permissions::StatementPermissions;
use queues::QueuePlan;
use quotas::Throttle;
use read::MessageReader;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum total size in bytes of the messages and INFO output in the response to one script.
pub const RESPONSE_BYTES: usize = 16 * 1024 * 1024;

/// Approximate memory of one object in a response, including the temporary memory to build it.
const OBJECT_BYTES: usize = 1024;
/// A script must reserve memory for its parsed statements. If too little is free, a script that needs at most this many
/// bytes waits. A script that needs more is refused.
const MAX_AWAITED_SCRIPT_MEMORY: usize = MAX_UNRESERVED_MEMORY;
/// Maximum number of partitions that all READs with WAIT may watch together. Each takes about 200 bytes on this node
/// and on the partition's leader.
const MAX_WAITING_PARTITIONS: usize = 500_000;

/// The settings of the node that the [`Engine`] needs.
#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    /// Default for the maximum size of a message in bytes.
    pub max_message_bytes: u32,
    /// How Kafka clients name topics.
    pub kafka_names: TopicNames,
}

/// The future of a running script. It resolves to one outcome per statement.
pub type Execution<'a> = BoxFuture<'a, Result<Vec<Outcome>, ScriptError>>;

/// Runs scripts for the ports and the shell.
pub trait Scripts: Send + Sync + 'static {
    /// Parses a script and runs it. The caller's permissions are checked for each statement.
    ///
    /// # Errors
    /// The client is not authenticated, the script has a syntax error (nothing was applied), or a statement failed.
    /// Earlier statements remain applied, except for declarations after a `BEGIN` that was not committed.
    fn execute(&self, caller: Caller, script: Bytes, parameters: Parameters) -> Execution<'_>;
}

/// Parses a script, and reserves memory for its statements in the response pool. If the pool is short of memory, waits
/// until other responses are sent or their slow clients are disconnected. A script that needs more than
/// `MAX_AWAITED_SCRIPT_MEMORY` fails instead of waiting.
async fn parse_within(
    reservation: &ResponseReservation,
    script: &Bytes,
    parameters: &Parameters,
) -> Result<Vec<LocatedStatement>, Error> {
    let (statements, memory) = parse_measured(script, parameters, Some(reservation))?;
    match reservation.try_reserve(memory) {
        Ok(()) => Ok(statements),
        Err(NoMemory::Busy) if memory <= MAX_AWAITED_SCRIPT_MEMORY => {
            // Free the parsed statements before waiting, because their memory is not reserved yet. Parse them again
            // after the wait.
            drop(statements);
            reservation.reserve(memory).await.map_err(ErrorKind::from)?;
            Ok(parse_measured(script, parameters, None)?.0)
        }
        Err(error) => Err(ErrorKind::from(error).into()),
    }
}

impl Scripts for Engine {
    fn execute(&self, caller: Caller, script: Bytes, parameters: Parameters) -> Execution<'_> {
        Box::pin(async move {
            let view = self.broker.catalog().view();
            let user = permissions_of(&view, &caller.subject).map_err(ErrorKind::from)?.user();
            let statements = parse_within(&caller.reservation, &script, &parameters).boxed().await?;
            drop((script, parameters));
            let session = user.map_or_else(ScriptSession::default, |user| ScriptSession::of(user, &view));
            let mut run = ScriptRun::new(self, &caller, session);
            run.admit(&statements).boxed().await?;
            let mut outcomes = Vec::with_capacity(statements.len());
            // The number of statements that have taken effect. Those of a BEGIN block count at its end.
            let mut settled = 0;
            let mut is_partly_applied = false;
            for located in statements {
                run.span = located.span;
                if caller.reservation.shared_bytes() > 0 {
                    // This script holds memory of the shared response pool, which other requests may need. To release
                    // that memory soon, its remaining READs do not wait for new messages.
                    run.waits_until = Instant::now();
                }
                let contract = Contract::of(&located.statement);
                match run.run(located.statement).boxed().await {
                    Err(ErrorKind::Unknown { .. } | ErrorKind::UnknownOrDotted(_) | ErrorKind::NoSuchGroup(_))
                        if located.if_exists =>
                    {
                        outcomes.push(Outcome::Done);
                        if run.group.is_none() {
                            settled = outcomes.len();
                        }
                    }
                    Ok(outcome) => {
                        if run.group.is_none() {
                            settled = outcomes.len() + 1;
                            is_partly_applied |= contract.has_changed(&outcome);
                        }
                        outcomes.push(outcome);
                    }
                    Err(kind) => {
                        if kind.code() == Code::Forbidden {
                            self.auth
                                .audit()
                                .refused(&caller.subject, &caller.origin, &kind.to_string());
                        }
                        let statement = Some(outcomes.len());
                        outcomes.truncate(settled);
                        return Err(ScriptError {
                            error: Box::new(run.explained(kind, run.span).boxed().await),
                            statement,
                            results: outcomes,
                            is_partly_applied,
                        });
                    }
                }
            }
            run.throttle().sleep(run.write_delay).await;
            Ok(outcomes)
        })
    }
}

/// Runs TessariQL scripts. The engine keeps no state per script.
pub struct Engine {
    broker: Arc<Broker>,
    auth: Arc<Auth>,
    settings: Settings,
    /// Appends messages. The other client ports also use it to encode their messages.
    pub writer: Arc<MessageWriter>,
    /// Collects reports from all members. The node registers the kinds that it serves.
    pub reports: Arc<Reports>,
    /// The listener that INFO FOR STORE names. The node sets it if it serves Kafka clients.
    pub kafka_listener: std::sync::OnceLock<KafkaListener>,
    reader: MessageReader,
    groups: GroupDirectory,
    members: MemberDirectory,
    history: TrafficHistory,
    backup: Option<Arc<Backup>>,
    response_bytes: usize,
    /// Limits the total number of partitions in which `READ .. WAIT` statements are waiting for messages.
    waits: SharedLimit,
    /// Limits the number of READs that wait at the same time.
    waiting_reads: SharedLimit,
    /// Cancelled when the node stops, which ends the wait of every READ with WAIT.
    stopping: CancellationToken,
}

/// The namespace and database selected by the script.
#[derive(Clone, Debug, Default)]
struct ScriptSession {
    namespace: Option<String>,
    database: Option<String>,
}

/// The size limit of a script's response, and the bytes that are left of it.
#[derive(Clone, Copy, Debug)]
struct ResultBudget {
    size: usize,
    left: usize,
}

impl ResultBudget {
    /// Takes `bytes` from the budget, or fails if fewer are left. The first call always succeeds, so that one large
    /// message can be returned.
    fn take(&mut self, bytes: usize) -> Result<(), ErrorKind> {
        if self.left != self.size && bytes > self.left {
            return Err(ErrorKind::ResponseTooLarge(self.size));
        }
        self.left = self.left.saturating_sub(bytes);
        Ok(())
    }
}

impl Engine {
    /// `auth` hashes passwords and writes the audit log. `groups` describes Kafka consumer groups.
    pub fn new(broker: Arc<Broker>, auth: Arc<Auth>, groups: Arc<Coordinator>, settings: Settings) -> Self {
        let reports = Reports::open(broker.clone());
        clients::serve(&reports, auth.clone());
        let groups = GroupDirectory::new(broker.clone(), groups);
        Self {
            writer: Arc::new(MessageWriter::new(broker.clone(), settings.max_message_bytes)),
            reports,
            kafka_listener: std::sync::OnceLock::new(),
            reader: MessageReader::new(broker.clone(), groups.clone(), settings.max_message_bytes),
            members: MemberDirectory {
                node: settings.node,
                membership: None,
                load: None,
            },
            history: TrafficHistory::default(),
            groups,
            broker,
            auth,
            settings,
            backup: None,
            response_bytes: RESPONSE_BYTES,
            waits: SharedLimit::new(MAX_WAITING_PARTITIONS),
            waiting_reads: SharedLimit::new(MAX_WAITING_PARTITIONS),
            stopping: CancellationToken::new(),
        }
    }

    /// Sets `load`, which reports this node's load, and `members`, which gives access to the other members. `members`
    /// is `None` if the node has no peer port.
    pub fn with_members(mut self, members: Option<Membership>, load: LoadSource) -> Self {
        self.members.membership = members;
        self.members.load = Some(load);
        self
    }

    /// Limits how many READs may wait for messages at the same time. Each waiting READ occupies a connection.
    pub fn with_max_waiting_reads(mut self, most: usize) -> Self {
        self.waiting_reads = SharedLimit::new(most);
        self
    }

    /// Enables the TessariQL statements that use the backup.
    pub fn with_backup(mut self, backup: Arc<Backup>) -> Self {
        self.backup = Some(backup);
        self
    }

    /// Makes statements that wait for messages return at once. Call this when the node stops, before the ports wait for
    /// their running requests.
    pub fn stop_waiting(&self) {
        self.stopping.cancel();
    }

    fn permissions<'a>(
        &'a self,
        caller: &'a Caller,
        session: &'a ScriptSession,
        view: &'a CatalogState,
    ) -> Result<StatementPermissions<'a>, ErrorKind> {
        Ok(StatementPermissions {
            access: permissions_of(view, &caller.subject)?,
            state: view,
            session,
            names: &self.settings.kafka_names,
            memory: &caller.reservation,
            throttle: Throttle { engine: self, caller },
        })
    }
}

struct ScriptRun<'e> {
    engine: &'e Engine,
    caller: &'e Caller,
    session: ScriptSession,
    /// The declarations since BEGIN. Until COMMIT or CANCEL, the parser allows only USE and further declarations.
    group: Option<DeclarationGroup>,
    budget: ResultBudget,
    /// The result of the read barrier on the catalog, if one has run. One barrier covers the whole script.
    barrier: Option<Result<(), Unconfirmed>>,
    /// The changes of users whose groups this script has looked for. Many users of one scope cost only one search.
    scope_changes: BTreeSet<ScopeChange>,
    /// The deadline for all READs with WAIT in this script.
    waits_until: Instant,
    /// How long the response must wait for the write quota.
    write_delay: Duration,
    /// Whether the last `DROP USER` had the clause `OPEN STORE`.
    may_open_store: bool,
    exports: Exports,
    /// The number of READs that have no result yet, or have not run because of a quota or a disconnect.
    skipped_reads: usize,
    /// The part of the script that an error is about.
    span: Span,
}

impl<'e> ScriptRun<'e> {
    fn new(engine: &'e Engine, caller: &'e Caller, session: ScriptSession) -> Self {
        Self {
            engine,
            caller,
            session,
            group: None,
            barrier: None,
            scope_changes: BTreeSet::new(),
            budget: ResultBudget {
                size: engine.response_bytes,
                left: engine.response_bytes,
            },
            waits_until: Instant::now() + MAX_WAIT,
            write_delay: Duration::ZERO,
            may_open_store: false,
            exports: Exports::default(),
            skipped_reads: 0,
            span: Span::default(),
        }
    }

    fn throttle(&self) -> Throttle<'e> {
        Throttle {
            engine: self.engine,
            caller: self.caller,
        }
    }

    /// The caller's permissions in `view`, on a catalog that includes the declarations since BEGIN.
    fn pending_permissions<'a>(&'a self, view: &'a CatalogState) -> Result<StatementPermissions<'a>, ErrorKind> {
        Ok(StatementPermissions {
            state: self.group.as_ref().map_or(view, |group| &group.pending),
            ..self.engine.permissions(self.caller, &self.session, view)?
        })
    }

    /// Does the work of a statement. Call it only through [`Self::run`].
    async fn statement(&mut self, statement: Statement) -> Result<Outcome, ErrorKind> {
        let engine = self.engine;
        let view = engine.broker.catalog().view();
        let state = self.group.as_ref().map_or(&*view, |group| &group.pending);
        let implied = ImpliedDatabase::of(&statement, state, &engine.settings.kafka_names).map(Box::new);
        let permissions = StatementPermissions {
            state: implied.as_ref().map_or(state, |implied| &implied.state),
            ..self.engine.permissions(self.caller, &self.session, &view)?
        };
        let by = Requester::from(permissions.access.user());
        match statement {
            Statement::Use { namespace, database } => {
                self.session = permissions.select(namespace.as_deref(), database)?
            }
            Statement::Append { topic, messages } => {
                let topic = permissions.topic(&topic, Action::Write)?;
                let appended = engine.writer.append(topic, messages, permissions.memory).await;
                return barrier::confirm_refusal(&engine.broker, topic, appended).await;
            }
            Statement::Consume(consume) => {
                // Only these permissions know the default database before it is declared.
                consume.find_topic(&permissions)?;
                return self.consume(consume).boxed().await;
            }
            Statement::Produce(record) => {
                let topic = permissions.topic(&record.topic, Action::Write)?;
                let appended = produce::produce(engine, topic, record.records, permissions.memory)
                    .boxed()
                    .await;
                return barrier::confirm_refusal(&engine.broker, topic, appended).await;
            }
            Statement::Read(read) => {
                let topic = permissions.topic(&read.topic, Action::Read)?.uuid;
                let scope = ReadScope::from(&read);
                // Fail before reading if the response is already full. A read advances the reader's committed offsets,
                // so failing after it would make the reader miss those messages.
                if self.budget.left == 0 {
                    return Err(ErrorKind::ResponseTooLarge(engine.response_bytes));
                }
                let outcome = self.read(read).boxed().await?;
                if let Outcome::Records { next, .. } = &outcome {
                    // The response also lists the next position to read in each partition. Count this list towards the
                    // response's size limit, because it can be large: a topic may have many partitions, and a script
                    // many reads.
                    self.budget.left = self.budget.left.saturating_sub(size_of_val(&next[..]));
                    self.exports.add(topic, scope, next);
                    self.skipped_reads -= 1;
                }
                return Ok(outcome);
            }
            Statement::Reset(group) => {
                let reset = reset::reset(&engine.broker, &engine.groups, &group, &permissions);
                return Ok(Outcome::Value(reset.boxed().await?));
            }
            Statement::Copy(copy) => {
                let copied = copy_group::copy_pair(engine, &copy, &permissions);
                return Ok(Outcome::Value(copied.boxed().await?));
            }
            Statement::Trim(trim) => {
                if self.skipped_reads > 0 && trim.stops_at_export() {
                    let why = "an earlier READ of this script has not run, so nothing was trimmed";
                    return Err(ErrorKind::Unavailable(why.to_owned()));
                }
                let trimmed = trim::trim(&engine.broker, &trim, &self.exports, &permissions);
                return Ok(Outcome::Value(trimmed.boxed().await?));
            }
            Statement::DropGroup(group) => drop_group::drop_group(engine, &group, &permissions).boxed().await?,
            Statement::DropOffsets { group, topic } => {
                let dropped = drop_group::drop_offsets(engine, &group, &topic, &permissions);
                dropped.boxed().await?;
            }
            Statement::Queue(statement) => {
                match queues::plan(&engine.broker, &statement, &permissions).boxed().await? {
                    QueuePlan::Declare(command) => {
                        let line = permissions.audit_line(Statement::Queue(statement));
                        self.apply(by, *command, None, line).await?;
                    }
                    QueuePlan::Reset(targets, reset) => queues::reset(&engine.broker, targets, reset).boxed().await?,
                    QueuePlan::Acknowledge(target, all) => {
                        return Ok(Outcome::Value(
                            queues::acknowledge(&engine.broker, target, all).boxed().await?.into(),
                        ));
                    }
                }
            }
            Statement::Info(info) => {
                let before = permissions.memory.bytes();
                // Only a script's first result may go uncounted, so the limit on running scripts bounds that memory.
                let is_exempt = self.budget.left == self.budget.size && info::is_urgent(&info, &permissions);
                let value = info::info(engine, info, &permissions).boxed().await?;
                match permissions.memory.try_resize(before + value_memory(&value)) {
                    Err(NoMemory::Busy) if is_exempt => {}
                    resized => resized?,
                }
                self.budget.take(value.to_string().len())?;
                return Ok(Outcome::Value(value));
            }
            Statement::Declare(declaration) => {
                let line = permissions.audit_line(Statement::Declare(declaration.clone()));
                let command = permissions.declare(declaration)?;
                check_writable(&engine.broker)?;
                drop_group::check_dropped_groups(engine, &command, &permissions)
                    .boxed()
                    .await?;
                self.apply(by, command, implied, line).await?;
            }
            Statement::Administer(change) => {
                let line = permissions.audit_line(Statement::Administer(change.clone()));
                let gives_up_ranges = matches!(change, Administration::GiveUpRanges(_));
                if let Administration::DropUser { opens_store, .. } = change {
                    self.may_open_store = opens_store;
                }
                let command = permissions.administer(change, &engine.broker, &engine.auth).await?;
                // Allow statements that change members or ranges even if this member lacks the role `writable`.
                // Otherwise, if no member had that role, no statement could grant it again.
                if !gives_up_ranges && !matches!(command, CatalogCommand::Member(_)) {
                    check_writable(&engine.broker)?;
                }
                let note = grant_notes::note(&command, permissions.state)
                    .or_else(|| declare::drop_note(&command, permissions.state));
                if let Some(note) = &note {
                    permissions.memory.try_reserve(OBJECT_BYTES + note.len())?;
                }
                let scope_change = ScopeChange::of(&command, &permissions);
                self.apply(by, command, implied, line).await?;
                if let Some(change) = scope_change
                    && self.scope_changes.insert(change)
                    && let Some(report) = self.report_detached_groups(change, &view).boxed().await
                {
                    return Ok(Outcome::Value(report));
                }
                if let Some(note) = note {
                    return Ok(Outcome::Value(Value::object([("note", note.into())])));
                }
            }
            Statement::Backup(statement) => return self.backup(statement, &permissions).boxed().await,
            Statement::Setup(_) => return Err(ErrorKind::Internal("a setup has run as one statement".to_owned())),
            Statement::Begin => self.group = Some(DeclarationGroup::begin(by, view)),
            Statement::Cancel => self.group = None,
            Statement::Commit => {
                if let Some(group) = self.group.take().filter(|group| !group.commands.is_empty()) {
                    let batch = CatalogCommand::Batch(group.commands);
                    self.propose(group.by, batch, group.audit_lines).await?;
                }
            }
        }
        Ok(Outcome::Done)
    }

    /// Proposes `command` at once. Inside a `BEGIN` block, only adds it to the block's pending declarations.
    async fn apply(
        &mut self,
        by: Requester,
        mut command: CatalogCommand,
        implied: Option<Box<ImpliedDatabase>>,
        audit: String,
    ) -> Result<(), ErrorKind> {
        if let Some(implied) = implied {
            command = implied.complete(command);
        }
        match &mut self.group {
            Some(group) => group.add(command, audit),
            None => self.propose(by, command, vec![audit]).await,
        }
    }

    /// Proposes a catalog command on behalf of the user `by`. Writes `audit_lines` to the audit log, unless nothing was
    /// changed.
    ///
    /// The catalog refuses the command if that user was altered or dropped after the statement's permission check. This
    /// can happen during a slow step, such as hashing a password.
    async fn propose(&self, by: Requester, command: CatalogCommand, audit_lines: Vec<String>) -> Result<(), ErrorKind> {
        let broker = &self.engine.broker;
        let dropped = match &command {
            CatalogCommand::DropTopic { topic } => broker.catalog().view().topic_by_id(*topic).cloned(),
            _ => None,
        };
        let by = match self.caller.subject {
            Subject::LocalShell => None,
            Subject::Anonymous | Subject::User(_) => Some(by),
        };
        let command = if self.may_open_store {
            command
        } else {
            declare::keeping_a_user(command, &broker.catalog().view())?
        };
        let command = command.on_behalf_of(by);
        check_audit_capacity()?;
        let entries: Vec<_> = audit_lines.into_iter().map(|line| self.begin_audit(line)).collect();
        let proposed = retry_without_leader(broker, || async {
            let done = match &dropped {
                // Drop the topic through `broker.deleter`, which also deletes its records.
                Some(topic) => with_commit_timeout(broker, broker.deleter.drop_topic(topic.clone(), by)).await?,
                None => with_commit_timeout(broker, broker.declarations.declare(command.clone()))
                    .await?
                    .map(drop),
            };
            if let Err(CatalogFailure::Refused(CatalogError::RequesterChanged)) = done {
                permissions_of(&broker.catalog().view(), &self.caller.subject)?;
            }
            Ok(done?)
        });
        let result = proposed.boxed().await;
        for entry in entries {
            entry.finish(&result, is_unknown);
        }
        result
    }

    fn begin_audit(&self, line: String) -> AuditEntry {
        self.engine
            .auth
            .audit()
            .begin(&self.caller.subject, self.caller.origin, line)
    }
}

impl ScriptSession {
    /// The namespace and database that are selected when a script starts: those of the user's scope.
    fn of(user: &User, view: &CatalogState) -> Self {
        let namespace = |id| view.namespace_by_id(id).map(|namespace| namespace.name.clone());
        match user.scope {
            Scope::Store => Self::default(),
            Scope::Namespace(id) => Self {
                namespace: namespace(id),
                database: None,
            },
            Scope::Database(id) => view.database_by_id(id).map_or_else(Self::default, |database| Self {
                namespace: namespace(database.namespace),
                database: Some(database.name.clone()),
            }),
        }
    }
}

/// Refuses a change while the audit log is full.
fn check_audit_capacity() -> Result<(), ErrorKind> {
    auth::check_audit_capacity().map_err(|full| ErrorKind::Retry(full.to_string()))
}

/// Whether the change that has failed with `error` may have been applied anyway.
fn is_unknown(error: &ErrorKind) -> bool {
    matches!(error, ErrorKind::OutcomeUnknown(_))
}

/// Checks that this member may accept writes with its roles.
pub fn check_writable(broker: &Broker) -> Result<(), ErrorKind> {
    if !broker.catalog().view().accepts_writes(broker.node()) {
        return Err(ErrorKind::NotWritable);
    }
    Ok(())
}
