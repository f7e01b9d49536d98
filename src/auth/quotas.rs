//! Enforces the byte-rate quotas of the catalog on one member, for all of its ports together.
//!
//! Each quota is a token bucket. A request may take more bytes than the bucket holds, which leaves the bucket in debt.
//! The client's connection is then paused until the refill has repaid the debt (KIP-219). A debt is never forgiven. A
//! client could evade the pause by opening new connections, so requests are refused while the debt is too large.
//!
//! A client is charged in up to three buckets: its own, the bucket of its user's database, and the bucket of the
//! namespace.

use super::Subject;
use cluster::catalog::{Catalog, CatalogState, QuotaKind, Scope};
use metrics::AuthMetrics;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use storage::ids::DatabaseId;
use tokio::time::Instant;

/// A full token bucket holds the quota's rate times this duration. An idle client may transfer that many bytes at once.
const BURST_WINDOW: Duration = Duration::from_secs(1);
/// A client is not throttled until its accumulated throttle delay reaches this duration. Pausing after every small
/// request would keep such requests from being handled in batches.
const MIN_DELAY: Duration = Duration::from_millis(10);
/// The longest delay that a quota imposes on a client, chosen to stay below librdkafka's timeout of 60 s. If a client
/// would have to wait longer to get back within its quota, its request is refused.
const MAX_DELAY: Duration = Duration::from_secs(50);
/// The longest throttling time that one request can add to a token bucket. The limit prevents an overflow of `Instant`.
const MAX_CHARGE: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of token buckets. A default quota normally gives each client its own bucket. Once this limit is
/// reached, new clients share one bucket per database instead.
const MAX_BUCKETS: usize = 100_000;
/// Kafka's name for the user of clients that have not authenticated.
pub const ANONYMOUS: &str = "ANONYMOUS";

/// The attributes of a client that select its quota.
#[derive(Clone, Copy, Debug)]
pub struct QuotaClient<'a> {
    pub subject: &'a Subject,
    /// The client id; `None` if the protocol has none.
    pub id: Option<&'a str>,
}

/// A request was refused because the client is too far over its quota: it would have to wait longer than the maximum
/// throttling delay. This happens if clients ignore their delays, or if too many clients share the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client is too far above its quota; try again later")]
pub struct AboveQuota;

/// Enforces the clients' byte-rate quotas on this node.
pub struct Quotas {
    catalog: Catalog,
    metrics: AuthMetrics,
    /// Hashes the user name and client id into the key of a token bucket. Storing only the hash bounds memory, because
    /// a client could choose a very long id.
    hasher: RandomState,
    buckets: Mutex<Buckets>,
}

/// The quota of a client.
#[derive(Clone, Copy)]
struct Limit {
    /// Bytes per second.
    rate: u64,
    bucket: u64,
    /// The key of the fallback token bucket. Once `MAX_BUCKETS` buckets exist, a client that has no bucket yet uses
    /// this one. It is shared by all such clients that have this quota and whose users have the same scope.
    shared_bucket: u64,
}

/// The quotas of a client, of its database and of its namespace.
type Limits = [Option<Limit>; 3];

impl Quotas {
    pub(super) fn new(catalog: Catalog, metrics: AuthMetrics) -> Self {
        Self {
            catalog,
            metrics,
            hasher: RandomState::new(),
            buckets: Mutex::new(Buckets::new()),
        }
    }

    /// The bytes per second that a client may write or read; `None` if it has no quota.
    pub fn rate(&self, client: QuotaClient<'_>, kind: QuotaKind) -> Option<u64> {
        self.limits(client, kind).iter().flatten().map(|limit| limit.rate).min()
    }

    /// Returns how long a client must wait to be within its quota again, or an error if that exceeds 50 s. Call this
    /// before serving a request.
    pub fn admit(&self, client: QuotaClient<'_>, kind: QuotaKind) -> Result<Duration, AboveQuota> {
        self.admit_to(self.limits(client, kind))
    }

    /// Counts bytes that a client has written or read. Returns how long its connection must wait, at most 50 s.
    pub fn charge(&self, client: QuotaClient<'_>, kind: QuotaKind, bytes: usize) -> Duration {
        self.charge_to(self.limits(client, kind), kind, bytes)
    }

    /// Like [`Self::admit`], but for records that the store itself writes to a database, such as dead letters.
    pub fn admit_database(&self, database: DatabaseId) -> Result<Duration, AboveQuota> {
        self.admit_to(self.write_limits(database))
    }

    /// Like [`Self::charge`], but for records that the store itself writes to a database.
    pub fn charge_database(&self, database: DatabaseId, bytes: usize) -> Duration {
        self.charge_to(self.write_limits(database), QuotaKind::Write, bytes)
    }

    fn admit_to(&self, limits: Limits) -> Result<Duration, AboveQuota> {
        match self.add_debt(limits, 0) {
            debt if debt > MAX_DELAY => Err(AboveQuota),
            debt if debt < MIN_DELAY => Ok(Duration::ZERO),
            debt => Ok(debt),
        }
    }

    fn charge_to(&self, limits: Limits, kind: QuotaKind, bytes: usize) -> Duration {
        let delay = self.add_debt(limits, bytes);
        if delay < MIN_DELAY {
            return Duration::ZERO;
        }
        let label = [("quota", if kind == QuotaKind::Read { "read" } else { "write" })];
        self.metrics.throttled_requests.get_or_create(&label).inc();
        delay.min(MAX_DELAY)
    }

    /// Charges `bytes` to the token bucket of each limit. Returns the time until all of these buckets are out of debt.
    fn add_debt(&self, limits: Limits, bytes: usize) -> Duration {
        let debts = limits
            .into_iter()
            .flatten()
            .map(|limit| self.buckets.lock().charge(limit, bytes));
        debts.max().unwrap_or_default()
    }

    fn limits(&self, client: QuotaClient<'_>, kind: QuotaKind) -> Limits {
        let view = self.catalog.view();
        let (user, scope) = match client.subject {
            _ if !view.has_quotas() => return Limits::default(),
            Subject::LocalShell => return Limits::default(),
            Subject::Anonymous => (ANONYMOUS, Scope::Store),
            Subject::User(user) => (
                &*user.name,
                view.user(&user.name).map_or(Scope::Store, |user| user.scope),
            ),
        };
        let own = view.quota(kind, user, client.id).map(|(entity, rate)| {
            let names = (
                entity.user.as_ref().and(Some(user)),
                entity.client.as_ref().and(client.id),
            );
            Limit {
                rate,
                // The token bucket's key includes the rate, so that a changed quota starts with a fresh bucket. It
                // includes the user's scope, so that a team can't use up another team's quota by sending the same
                // client id.
                bucket: self.hasher.hash_one((kind, rate, scope, names)),
                shared_bucket: self.hasher.hash_one((kind, rate, scope, &entity, "shared")),
            }
        });
        let [database, namespace] = self.scope_limits(&view, scope, kind);
        [own, database, namespace]
    }

    fn write_limits(&self, database: DatabaseId) -> Limits {
        let [database, namespace] =
            self.scope_limits(&self.catalog.view(), Scope::Database(database), QuotaKind::Write);
        [None, database, namespace]
    }

    fn scope_limits(&self, view: &CatalogState, inner: Scope, kind: QuotaKind) -> [Option<Limit>; 2] {
        let scopes = [
            inner.database().map(Scope::Database),
            view.namespace_of(inner).map(Scope::Namespace),
        ];
        scopes.map(|scope| {
            let rate = view.scope_quota(kind, scope?)?;
            let bucket = self.hasher.hash_one((kind, rate, scope?));
            Some(Limit {
                rate,
                bucket,
                shared_bucket: bucket,
            })
        })
    }
}

struct Buckets {
    /// For each token bucket, the time at which the refill has paid for all bytes charged so far. The bucket is full
    /// [`BURST_WINDOW`] after that time. A bucket without an entry is full.
    repaid: HashMap<u64, Instant>,
    swept: Instant,
}

impl Buckets {
    fn new() -> Self {
        Self {
            repaid: HashMap::new(),
            swept: Instant::now(),
        }
    }

    /// Charges `bytes` to the token bucket of `limit`. Returns the time until the bucket has refilled enough to cover
    /// all charges.
    fn charge(&mut self, limit: Limit, bytes: usize) -> Duration {
        let now = Instant::now();
        let full = now.checked_sub(BURST_WINDOW).unwrap_or(now);
        if self.swept < full {
            self.repaid.retain(|_, repaid| *repaid > full);
            self.swept = now;
        }
        let has_capacity = self.repaid.len() < MAX_BUCKETS || self.repaid.contains_key(&limit.bucket);
        let bucket = if has_capacity {
            limit.bucket
        } else {
            limit.shared_bucket
        };
        let seconds = (bytes as f64 / limit.rate as f64).min(MAX_CHARGE.as_secs_f64());
        let repaid = self.repaid.entry(bucket).or_insert(full);
        *repaid = (*repaid).max(full) + Duration::from_secs_f64(seconds);
        repaid.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    fn limit(bucket: u64) -> Limit {
        Limit {
            rate: 1000,
            bucket,
            shared_bucket: u64::MAX,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connections_that_wait_share_the_rate() {
        let buckets = Mutex::new(Buckets::new());
        let start = Instant::now();
        let connection = async |bytes: usize| {
            for _ in 0..50_000 / bytes {
                let delay = buckets.lock().charge(limit(1), bytes);
                sleep(delay).await;
            }
        };
        tokio::join!(connection(100), connection(5000));
        assert_eq!(start.elapsed().as_secs_f64().round(), 99.0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_client_saves_one_second_and_no_debt_is_forgiven() {
        let mut buckets = Buckets::new();
        assert_eq!(buckets.charge(limit(1), 1000), Duration::ZERO);
        sleep(Duration::from_secs(100)).await;
        assert_eq!(buckets.charge(limit(1), 3000), Duration::from_secs(2));
        assert_eq!(buckets.charge(limit(2), 1000), Duration::ZERO);
        assert_eq!(buckets.charge(limit(1), 100_000), Duration::from_secs(102));
        assert_eq!(buckets.charge(limit(2), usize::MAX), MAX_CHARGE);
    }

    #[tokio::test(start_paused = true)]
    async fn many_client_ids_do_not_grow_the_table_for_ever() {
        let mut buckets = Buckets::new();
        let delays = (0..MAX_BUCKETS as u64 + 3).map(|id| buckets.charge(limit(id), 1000));
        assert_eq!(delays.last(), Some(Duration::from_secs(2)));
        assert_eq!(buckets.repaid.len(), MAX_BUCKETS + 1);
        sleep(Duration::from_secs(4)).await;
        buckets.charge(limit(0), 0);
        assert_eq!(buckets.repaid.len(), 1);
    }
}
