//! Quotas: how they apply to scripts, and INFO FOR QUOTAS.
//!
//! A user who exceeds a quota is throttled by a delay. The delay for a script's writes comes after the script has run,
//! before its response. The delay for its reads comes before the user's next script that reads. This way, a waiting
//! script holds neither unwritten messages nor read results in memory. Scripts that neither write nor read messages
//! never wait.

use super::super::ast::{ConsumeStep, LocatedStatement, ProducedRecord, ProducedRecords, Statement};
use super::super::error::ErrorKind;
use super::super::print_statement::quota_entity;
use super::super::value::{Object, Value};
use super::Engine;
use auth::{AboveQuota, Caller, QuotaClient, Subject};
use broker::StorageUse;
use cluster::catalog::{CatalogState, QuotaKind};
use std::time::Duration;

/// Applies the user's quotas to a script. If the script reads, waits until the user's earlier reads are no longer
/// throttled. Charges the script's writes to the write quota, and returns how long the response must be delayed for
/// them.
pub(super) async fn admit(
    engine: &Engine,
    caller: &Caller,
    script: &[LocatedStatement],
) -> Result<Duration, ErrorKind> {
    let quotas = &engine.auth.quotas;
    let subject = &caller.subject;
    let client = QuotaClient { subject, id: None };
    let refused = |above: AboveQuota| ErrorKind::Unavailable(above.to_string());
    let statements = || script.iter().map(|located| &located.statement);
    if statements().any(reads_messages) {
        wait(engine, caller, quotas.admit(client, QuotaKind::Read).map_err(refused)?).await;
    }
    if quotas.rate(client, QuotaKind::Write).is_some()
        && let bytes @ 1.. = statements().map(written_bytes).sum()
    {
        quotas.admit(client, QuotaKind::Write).map_err(refused)?;
        return Ok(quotas.charge(client, QuotaKind::Write, bytes));
    }
    Ok(Duration::ZERO)
}

/// Sleeps for `delay`. Returns early if the client disconnects or the node stops.
pub(super) async fn wait(engine: &Engine, caller: &Caller, delay: Duration) {
    if !delay.is_zero() {
        caller.meter.count_throttle(delay);
        let waited = caller.disconnected.run_until_cancelled(tokio::time::sleep(delay));
        engine.stopping.run_until_cancelled(waited).await;
    }
}

fn reads_messages(statement: &Statement) -> bool {
    match statement {
        Statement::Consume(consume) => matches!(consume.step, ConsumeStep::Batches { .. }),
        other => matches!(other, Statement::Read(_)),
    }
}

/// The approximate bytes of the messages that a statement writes.
fn written_bytes(statement: &Statement) -> usize {
    fn of_fields(fields: &Object) -> usize {
        1 + fields.iter().map(|(name, value)| name.len() + of(value)).sum::<usize>()
    }
    fn of(value: &Value) -> usize {
        match value {
            Value::String(text) => 1 + text.len(),
            Value::Bytes(bytes) => 1 + bytes.len(),
            Value::Array(items) => 1 + items.iter().map(of).sum::<usize>(),
            Value::Object(fields) => of_fields(fields),
            _ => size_of::<i64>(),
        }
    }
    fn of_record(record: &ProducedRecord) -> usize {
        let headers = record.headers.iter().map(|(name, value)| name.len() + of(value));
        1 + of(&record.key) + of(&record.value) + headers.sum::<usize>()
    }
    match statement {
        Statement::Append { messages, .. } => messages.iter().map(of_fields).sum(),
        Statement::Produce(produce) => match &produce.records {
            ProducedRecords::One(record) => of_record(record),
            ProducedRecords::Many(records) => records.iter().map(of_record).sum(),
            ProducedRecords::Batches(batches) => batches.iter().map(|(_, batch)| batch.len()).sum(),
        },
        _ => 0,
    }
}

/// Charges the bytes that a READ has returned to the user's quota. Any throttle delays the user's next script that
/// reads.
pub(super) fn charge_read(engine: &Engine, subject: &Subject, bytes: usize) {
    let client = QuotaClient { subject, id: None };
    engine.auth.quotas.charge(client, QuotaKind::Read, bytes);
}

pub(super) fn info_quotas(state: &CatalogState, storage: &StorageUse) -> Value {
    let rows = state.quotas().map(|(entity, rates)| {
        let rate = |kind| Value::from(rates.get(&kind).copied());
        let stored = state.quota_scope(entity).and_then(|scope| storage.bytes(scope));
        Value::object([
            ("for", quota_entity(entity).into()),
            ("read", rate(QuotaKind::Read)),
            ("storage", rate(QuotaKind::Storage)),
            ("stored", stored.into()),
            ("write", rate(QuotaKind::Write)),
        ])
    });
    Value::Array(rows.collect())
}
