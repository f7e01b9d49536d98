//! What each kind of statement costs, needs and changes, and the code that enforces it.
//!
//! Every statement runs through [`ScriptRun::run`], which handles its read barrier, quotas and audit entry. A new kind
//! of statement does not compile without an entry in [`Contract::of`].

use super::barrier::Consistency;
use super::quotas::Cost;
use super::{Outcome, ScriptRun, check_audit_capacity, is_unknown};
use crate::ast::{BackupStatement, ConsumeStep, Info, LocatedStatement, QueueAction, Statement};
use crate::error::ErrorKind;
use futures::FutureExt;
use std::time::Duration;

/// What a statement changes. This decides what the audit log gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Changes {
    /// Nothing that the audit log lists: at most records, acknowledgements, and the progress of a reader.
    Unlisted,
    /// Committed offsets. Logged once a change is applied, even if the statement fails later.
    Offsets,
    /// Other data. Logged unless the statement fails.
    Data,
    /// The catalog. [`ScriptRun::propose`] logs the command, which may have to wait for COMMIT.
    Catalog,
}

/// The rules for running one statement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contract {
    pub(super) cost: Cost,
    pub(super) consistency: Consistency,
    pub(super) changes: Changes,
    /// Whether the statement exists for its result, and is skipped once the client has disconnected.
    needs_client: bool,
}

impl Contract {
    pub(super) fn of(statement: &Statement) -> Self {
        use Changes::{Catalog, Data, Offsets, Unlisted};
        use Consistency::{Confirmed, Diagnostic, IfUnknown, Local};
        use Cost::{Free, Read, ReadAndWrite, Write};
        let command = |cost, consistency, changes| Self {
            cost,
            consistency,
            changes,
            needs_client: false,
        };
        let query = |cost, consistency| Self {
            needs_client: true,
            ..command(cost, consistency, Unlisted)
        };
        match statement {
            Statement::Use { .. } => command(Free, IfUnknown, Unlisted),
            Statement::Append { .. } | Statement::Produce(_) => command(Write, IfUnknown, Unlisted),
            Statement::Read(read) if read.consumer.is_none() => query(Read, IfUnknown),
            Statement::Read(read) => Self {
                changes: if read.moves_reader() { Offsets } else { Unlisted },
                ..query(ReadAndWrite, IfUnknown)
            },
            Statement::Consume(consume) => match consume.step {
                ConsumeStep::Offsets { .. } | ConsumeStep::Batches { .. } => query(Read, Confirmed),
                // A consumer must be able to commit what it has processed, while its next read is throttled.
                ConsumeStep::Commit { .. } => command(Write, Confirmed, Offsets),
            },
            Statement::Reset(reset) if reset.preview => query(Read, Confirmed),
            Statement::Trim(trim) if trim.preview => query(Read, Confirmed),
            Statement::Reset(_) | Statement::Copy(_) | Statement::DropOffsets { .. } => {
                command(ReadAndWrite, Confirmed, Offsets)
            }
            Statement::Trim(_) | Statement::DropGroup(_) => command(ReadAndWrite, Confirmed, Data),
            Statement::Queue(queue) => match queue.action {
                QueueAction::Ack(_) | QueueAction::Nack { .. } => command(Write, IfUnknown, Unlisted),
                QueueAction::StartAt(_) => command(ReadAndWrite, Confirmed, Data),
                QueueAction::Define(_) => command(ReadAndWrite, Confirmed, Catalog),
                QueueAction::Alter(_) | QueueAction::Drop => command(Free, Confirmed, Catalog),
            },
            Statement::Info(
                Info::Node | Info::Health | Info::Load | Info::History | Info::Diagnostics | Info::Clients(_),
            ) => query(Free, Local),
            // An outdated export would look like a change when it is applied.
            Statement::Info(Info::Setup) => query(Free, Confirmed),
            Statement::Info(_) => query(Free, Diagnostic),
            Statement::Declare(_) | Statement::Administer(_) => command(Free, Confirmed, Catalog),
            Statement::Backup(backup) => match backup {
                BackupStatement::Save { is_forced: true } => command(Free, Confirmed, Data),
                BackupStatement::Save { is_forced: false } => command(Free, Confirmed, Unlisted),
                BackupStatement::Check => query(Free, Confirmed),
                BackupStatement::Start { .. }
                | BackupStatement::Stop
                | BackupStatement::Restore(_)
                | BackupStatement::CancelRestore => command(Free, Confirmed, Catalog),
            },
            // Each statement of the plan runs under its own contract.
            Statement::Setup(setup) if setup.plan.is_none() => query(Free, Confirmed),
            Statement::Setup(_) => command(Free, Confirmed, Catalog),
            Statement::Begin => command(Free, Confirmed, Unlisted),
            Statement::Commit => command(Free, Local, Catalog),
            Statement::Cancel => command(Free, Local, Unlisted),
        }
    }

    /// Whether a statement that has ended with `outcome` may have changed something.
    pub(super) fn has_changed(&self, outcome: &Outcome) -> bool {
        let is_empty =
            matches!(outcome, Outcome::Records { records, notes, .. } if records.is_empty() && notes.is_empty());
        self.changes != Changes::Unlisted || matches!(self.cost, Cost::Write | Cost::ReadAndWrite) && !is_empty
    }
}

impl ScriptRun<'_> {
    /// Refuses a script whose user is too far above one of its quotas, before any statement has an effect. Otherwise
    /// waits until the user's earlier work is paid for. A write of messages waits after the script instead.
    pub(super) async fn admit(&self, script: &[LocatedStatement]) -> Result<(), ErrorKind> {
        let mut delay = Duration::ZERO;
        for located in script {
            let cost = Contract::of(&located.statement).cost;
            let debt = self.throttle().admit(cost)?;
            if cost != Cost::Write {
                delay = delay.max(debt);
            }
        }
        self.throttle().sleep(delay).await;
        Ok(())
    }

    /// Runs one statement of the script under its [`Contract`].
    pub(super) async fn run(&mut self, statement: Statement) -> Result<Outcome, ErrorKind> {
        let needs_client = Contract::of(&statement).needs_client;
        self.skipped_reads += usize::from(matches!(statement, Statement::Read(_)));
        let outcome = match statement {
            Statement::Copy(copy) => self.copy_groups(copy).boxed().await,
            Statement::Setup(setup) => self.run_setup(setup).boxed().await,
            statement => self.run_atomic(statement).await,
        };
        match outcome {
            // A disconnect in the middle of a read must not end the script either: its writes still run.
            Err(ErrorKind::Unavailable(_)) if needs_client && self.caller.disconnected.is_cancelled() => {
                Ok(Outcome::Done)
            }
            outcome => outcome,
        }
    }

    /// Runs a statement that makes at most one change of those that the audit log lists.
    pub(super) async fn run_atomic(&mut self, statement: Statement) -> Result<Outcome, ErrorKind> {
        let contract = Contract::of(&statement);
        // A READ for a client that has gone could commit offsets past messages that no client receives.
        if contract.needs_client && self.caller.disconnected.is_cancelled() {
            return Ok(Outcome::Done);
        }
        let throttle = self.throttle();
        if contract.cost != Cost::Write
            && let Err(above_quota) = throttle.admit(contract.cost)
        {
            return match statement {
                Statement::Read(read) => Ok(read.postponed()),
                _ => Err(above_quota),
            };
        }
        let is_confirmed = self.confirm(contract.consistency, &statement).boxed().await?;
        let mut entry = None;
        if matches!(contract.changes, Changes::Offsets | Changes::Data) {
            check_audit_capacity()?;
            let view = self.engine.broker.catalog().view();
            let permissions = self.engine.permissions(self.caller, &self.session, &view)?;
            entry = Some(self.begin_audit(permissions.audit_line(statement.clone())));
        }

        let (mut result, charge) = throttle.charge(contract.cost, self.statement(statement).boxed()).await;
        if contract.cost == Cost::Write {
            self.write_delay = self.write_delay.max(charge.write_delay);
        }
        match (entry, &result) {
            (None, _) => {}
            (Some(entry), Err(error)) if is_unknown(error) => entry.finish(&result, is_unknown),
            (Some(entry), _) if contract.changes == Changes::Offsets => entry.finish_known(charge.has_changed),
            (Some(entry), _) => entry.finish_known(result.is_ok()),
        }
        if !is_confirmed {
            super::barrier::mark_unconfirmed(&mut result);
        }
        result
    }
}
