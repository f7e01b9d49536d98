//! Quotas: how they apply to scripts, and INFO FOR QUOTAS.
//!
//! A script waits before it runs, because its client may use a new connection for each. Scripts that neither write nor
//! read messages never wait.

use super::super::ast::{LocatedStatement, Statement};
use super::super::print_statement::quota_entity;
use super::super::value::Value;
use super::Engine;
use auth::{QuotaClient, Subject};
use cluster::catalog::{CatalogState, QuotaKind};
use std::time::Duration;

/// Counts what a script writes, and waits for that and for the earlier reads of its user.
pub(super) async fn admit(engine: &Engine, subject: &Subject, script: &[LocatedStatement]) {
    let (quotas, client) = (&engine.auth.quotas, QuotaClient { subject, id: None });
    let statements = || script.iter().map(|located| &located.statement);
    let mut delay = Duration::ZERO;
    if quotas.rate(client, QuotaKind::Write).is_some() {
        let writes = statements().filter(|one| matches!(one, Statement::Append { .. } | Statement::Produce(_)));
        // Printed, so that parameters count at each use.
        if let bytes @ 1.. = writes.map(|write| write.to_string().len()).sum() {
            delay = quotas.charge(client, QuotaKind::Write, bytes);
        }
    }
    if statements().any(|one| matches!(one, Statement::Read(_))) {
        delay = delay.max(quotas.charge(client, QuotaKind::Read, 0));
    }
    if !delay.is_zero() {
        engine.stopping.run_until_cancelled(tokio::time::sleep(delay)).await;
    }
}

/// Counts the bytes that a READ has returned. The user's next script waits for them.
pub(super) fn charge_read(engine: &Engine, subject: &Subject, bytes: usize) {
    let client = QuotaClient { subject, id: None };
    engine.auth.quotas.charge(client, QuotaKind::Read, bytes);
}

pub(super) fn info_quotas(state: &CatalogState) -> Value {
    let rows = state.quotas().map(|(entity, rates)| {
        let rate = |kind| Value::from(rates.get(&kind).copied());
        Value::object([
            ("for", quota_entity(entity).into()),
            ("read", rate(QuotaKind::Read)),
            ("write", rate(QuotaKind::Write)),
        ])
    });
    Value::Array(rows.collect())
}
