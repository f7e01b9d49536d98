//! Finds the tenants that have nearly used up their share of a limit on stored state, and nearly full client ports.
//! Also reports the topics that may outgrow their retention time, a large backup index, and early evictions of
//! producers.
//!
//! Each member measures the catalog, the ranges that it leads and the groups that it coordinates. Its status reports
//! carry the result to the other members, so INFO FOR HEALTH has the same warnings on all of them.

use super::fair_order::{account_path, fair_order};
use super::load::LoadMeter;
use backup::Backup;
use broker::queues::led_window_charges;
use broker::{Broker, StorageUse, encode_account};
use cluster::catalog::{Account, CatalogState, Charges, Scope};
use connections::rate_limited_log::RateLimitedLog;
use consumer_groups::Coordinator;
use proto::{DelayedRetention, LimitUsage, StoreLimit};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;
use storage::clock::next_tick;
use storage::ids::TopicId;
use storage::threads;
use tokio::time::Instant;

/// The time between two measurements.
const INTERVAL: Duration = Duration::from_secs(2);
/// The time between two log lines about delayed retention.
const LOG_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// A share is reported once this percentage of it is used.
const WARNING_PERCENT: u64 = 80;
/// The maximum length of a list of warnings in a status report.
pub(super) const MAX_WARNINGS: usize = 64;

/// A limit, with what the tenants use of it and its size in bytes.
type ChargedLimit = (StoreLimit, (Charges, u64));

/// Keeps the warnings in `meter` current, until the future is dropped.
pub(crate) async fn run(
    broker: Arc<Broker>,
    groups: Arc<Coordinator>,
    meter: Arc<LoadMeter>,
    auto_create_limit: Option<u32>,
    backup: Arc<Backup>,
    backup_index_limit: u64,
) {
    let log = Arc::new(RateLimitedLog::every(LOG_INTERVAL));
    let mut known_evictions = 0;
    loop {
        tokio::time::sleep_until(next_tick(INTERVAL)).await;
        let evictions = broker.metrics().early_producer_evictions.get();
        if evictions > known_evictions {
            known_evictions = evictions;
            *meter.last_early_eviction.lock() = Some(Instant::now());
        }
        let catalog = broker.catalog().view();
        let storage = broker.storage_use();
        let limits = charged_limits(&catalog, &broker, &groups);
        let delayed = broker.delayed_retention();
        let log = log.clone();
        // There may be many thousands of accounts.
        let measured = threads::blocking(move || {
            let near = near_limits(&catalog, &limits, &storage, auto_create_limit);
            (near, report_delays(&catalog, delayed, &log))
        });
        if let Ok((near, delayed)) = measured.await {
            meter.set_delayed_retention(delayed);
            let of_member = nearly_full_ports(&meter).chain(large_backup_index(&backup, backup_index_limit));
            meter.set_near_limits(of_member.chain(near).take(MAX_WARNINGS).collect());
        }
    }
}

/// The tenants' shares of connections need no check: none is used up before the whole limit reaches `WARNING_PERCENT`.
fn nearly_full_ports(meter: &LoadMeter) -> impl Iterator<Item = LimitUsage> {
    meter
        .connection_limits()
        .into_iter()
        .filter(|(percent, _)| *percent >= WARNING_PERCENT)
        .map(|(percent, detail)| LimitUsage {
            limit: StoreLimit::Connections.into(),
            account: None,
            percent,
            detail: Some(detail),
        })
}

fn large_backup_index(backup: &Backup, limit_bytes: u64) -> Option<LimitUsage> {
    let percent = backup.index_bytes() * 100 / limit_bytes;
    (percent >= WARNING_PERCENT).then(|| LimitUsage {
        limit: StoreLimit::BackupIndex.into(),
        account: None,
        percent,
        detail: None,
    })
}

fn charged_limits(catalog: &CatalogState, broker: &Broker, groups: &Coordinator) -> Vec<ChargedLimit> {
    let mut limits = vec![
        (StoreLimit::Declarations, catalog.declaration_charges()),
        (StoreLimit::Queues, catalog.queue_charges()),
        (StoreLimit::GroupMembers, groups.charges()),
    ];
    let offsets = broker.committed_offsets.led_charges();
    limits.extend(offsets.map(|charges| (StoreLimit::CommittedOffsets, charges)));
    limits.extend(led_window_charges(&broker.ranges).map(|charges| (StoreLimit::UnfinishedRecords, charges)));
    limits
}

fn near_limits(
    catalog: &CatalogState,
    limits: &[ChargedLimit],
    storage: &StorageUse,
    auto_create_limit: Option<u32>,
) -> Vec<LimitUsage> {
    let mut near = Vec::new();
    let mut check = |limit: StoreLimit, account: Account, percent: u64| {
        if percent >= WARNING_PERCENT {
            near.push((limit, account, percent));
        }
    };
    for (limit, (charges, bytes)) in limits {
        for (account, percent) in charges.percentages(*bytes, catalog) {
            check(*limit, account, percent);
        }
    }
    for (scope, percent) in storage.percentages(catalog) {
        check(StoreLimit::StorageQuota, catalog.scope_account(scope), percent);
    }
    check(
        StoreLimit::QuotaEntities,
        Account::default(),
        catalog.quota_entity_percentage(),
    );
    if let Some(max) = auto_create_limit {
        for database in catalog
            .namespaces()
            .flat_map(|namespace| catalog.databases(namespace.id))
        {
            let percent = catalog.topics_in(database.id).count() as u64 * 100 / u64::from(max.max(1));
            let account = catalog.scope_account(Scope::Database(database.id));
            check(StoreLimit::AutoCreatedTopics, account, percent);
        }
    }
    near.sort_by_key(|(_, _, percent)| Reverse(*percent));
    // The warnings about one tenant must not displace those about the others.
    fair_order(near, |(_, account, _)| (account_path(*account), 1))
        .into_iter()
        .take(MAX_WARNINGS)
        .map(|(limit, account, percent)| LimitUsage {
            limit: limit.into(),
            account: Some(encode_account(account)),
            percent,
            detail: None,
        })
        .collect()
}

/// Logs that retention is delayed, and returns the delays that fit into a status report.
fn report_delays(
    catalog: &CatalogState,
    delayed: Vec<DelayedRetention>,
    log: &RateLimitedLog,
) -> Vec<DelayedRetention> {
    let delayed: Vec<_> = delayed
        .into_iter()
        .filter_map(|delay| Some((catalog.topic_by_id(TopicId(delay.topic))?, delay)))
        .collect();
    if let Some((topic, delay)) = delayed.first() {
        log.log_limited(|_| {
            tracing::warn!(
                topic = %topic.full_name(),
                partition = delay.partition,
                before_offset = delay.end,
                topics = delayed.len(),
                "records that are dated in the future delay retention; check the clocks, and see INFO FOR HEALTH"
            )
        });
    }
    let owners = |database| account_path(catalog.scope_account(Scope::Database(database)));
    fair_order(delayed, |(topic, _)| (owners(topic.database), 1))
        .into_iter()
        .take(MAX_WARNINGS)
        .map(|(_, delay)| delay)
        .collect()
}
