//! INFO FOR CLIENTS: the clients of all members, the busiest first.

use super::permissions::StatementPermissions;
use super::reports::{MemberReport, Reports};
use crate::print_statement::quota_entity;
use crate::value::Value;
use auth::{ANONYMOUS, Action, Auth, ClientFilter, ClientQuery, ClientRates, ClientReport, ClientRow, MAX_CLIENTS};
use cluster::catalog::{QuotaEntity, QuotaName, Scope};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

const REPORT_KIND: &str = "clients";
const DEFAULT_LIMIT: usize = 100;

/// Lets all members ask for the clients of this member.
pub(super) fn serve(reports: &Reports, auth: Arc<Auth>) {
    reports.register(REPORT_KIND, move |query: ClientQuery| ready(auth.client_report(query)));
}

/// The most rows that one member reports for a statement with this `LIMIT`.
pub(super) fn rows_per_member(limit: Option<usize>) -> usize {
    limit.unwrap_or(DEFAULT_LIMIT).min(MAX_CLIENTS)
}

pub(super) async fn info_clients(
    reports: &Reports,
    limit: Option<usize>,
    permissions: &StatementPermissions<'_>,
) -> Value {
    let access = &permissions.access;
    let filter = match access.user() {
        Some(user) if !access.may_on_own_scope(Action::Describe) => ClientFilter::User(user.id),
        _ => ClientFilter::Scope(access.scope()),
    };
    let limit = limit.unwrap_or(DEFAULT_LIMIT);
    let query = ClientQuery { filter, limit };
    let collected = reports.collect::<ClientReport>(REPORT_KIND, &query).await;

    let mut rows = Vec::new();
    let mut missing = Vec::new();
    let mut total = 0_u64;
    let mut throttled = 0_u64;
    let is_operator = matches!(filter, ClientFilter::Scope(Scope::Store));
    for MemberReport {
        member,
        public_name,
        report,
    } in &collected
    {
        let member = if is_operator { member } else { public_name };
        match report {
            Ok(report) => {
                total += report.total;
                throttled += report.throttled;
                rows.extend(report.rows.iter().map(|row| (member, row)));
            }
            Err(why) => {
                // The reason may quote the addresses of members, which tenants do not see.
                let why = if is_operator { why.as_str() } else { "it sent no report" };
                missing.push(Value::object([("member", member.as_str().into()), ("why", why.into())]));
            }
        }
    }
    rows.sort_by_key(|(_, row)| Reverse(row.rates.load()));
    rows.truncate(limit);
    let clients = rows.iter().map(|(member, row)| describe(member, row));
    Value::object([
        ("clients", Value::Array(clients.collect())),
        ("missing", Value::Array(missing)),
        ("omitted", total.saturating_sub(rows.len() as u64).into()),
        ("throttled", throttled.into()),
    ])
}

/// Adds up the `rows` of INFO FOR CLIENTS that one client has at different members. The busiest client comes first. In
/// its row, `members` lists those members, and `member` is the one with most of its traffic.
pub(super) fn totals(rows: &[Value]) -> Vec<Value> {
    let mut clients = BTreeMap::<_, Vec<&Value>>::new();
    for row in rows {
        let identity = ["user", "address", "protocol", "client_id", "others"].map(|name| row.field(name).to_string());
        clients.entry(identity).or_default().push(row);
    }
    let total = |rows: Vec<&Value>| {
        let sum = |name| rows.iter().map(|row| count(row, name)).sum();
        let rates = ClientRates {
            requests: sum("requests_per_second"),
            received: sum("received_per_second"),
            sent: sum("sent_per_second"),
            errors: sum("errors"),
            throttled_ms: sum("throttled_ms"),
        };
        let members = Value::Array(rows.iter().map(|row| row.field("member").clone()).collect());
        let mut total = rows[0].clone();
        if let Value::Object(fields) = &mut total {
            let sums = rate_fields(&rates).into_iter().chain([("members", members)]);
            fields.extend(sums.map(|(name, value)| (name.to_owned(), value)));
        }
        (rates.load(), total)
    };
    let mut totals = Vec::from_iter(clients.into_values().map(total));
    totals.sort_by_key(|(load, _)| Reverse(*load));
    totals.into_iter().map(|(_, total)| total).collect()
}

fn count(row: &Value, name: &str) -> u64 {
    match row.field(name) {
        Value::Int(count) => count.unsigned_abs(),
        _ => 0,
    }
}

fn rate_fields(rates: &ClientRates) -> [(&'static str, Value); 5] {
    [
        ("errors", rates.errors.into()),
        ("received_per_second", rates.received.into()),
        ("requests_per_second", rates.requests.into()),
        ("sent_per_second", rates.sent.into()),
        ("throttled_ms", rates.throttled_ms.into()),
    ]
}

fn describe(member: &str, row: &ClientRow) -> Value {
    let fields = [
        ("address", row.address.map(|address| address.to_string()).into()),
        ("client_id", row.client_id.as_deref().into()),
        ("last_error", row.last_error.as_deref().into()),
        ("library", row.library.as_deref().into()),
        ("member", member.into()),
        ("others", row.is_sum.then_some(Value::Bool(true)).into()),
        ("protocol", row.protocol.as_str().into()),
        ("quota_for", quota_entity(&narrowest_quota(row)).into()),
        ("user", row.user.as_deref().into()),
    ];
    Value::object(fields.into_iter().chain(rate_fields(&row.rates)))
}

/// The most specific quota that would apply to a client. Only Kafka's client ids count, and only if shown unchanged.
fn narrowest_quota(row: &ClientRow) -> QuotaEntity {
    let is_usable = |id: &String| row.protocol == "kafka" && !id.contains(char::REPLACEMENT_CHARACTER);
    QuotaEntity {
        user: Some(QuotaName::Named(row.user.as_deref().unwrap_or(ANONYMOUS).to_owned())),
        client: row.client_id.clone().filter(is_usable).map(QuotaName::Named),
        ..QuotaEntity::default()
    }
}
