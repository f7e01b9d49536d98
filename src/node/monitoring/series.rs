//! Divides the limit on time series among tenants. The limit exists because each series takes memory in Prometheus.
//!
//! Each measurement chooses its series anew, so no reserve is needed. A single tenant may use the whole limit, and
//! tenants that compete get equal parts.

use super::fair_order::fair_order;
use super::limits::MAX_WARNINGS;
use broker::encode_account;
use cluster::catalog::Account;
use proto::OmittedSeries;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A measurement may query this many partitions for each series of the limit.
const PARTITIONS_PER_SERIES: usize = 50;

/// The detail and the size of the metrics that are labelled with topic or group names.
#[derive(Clone, Copy, Default)]
pub(crate) struct SeriesConfig {
    /// Whether each partition gets its own series.
    pub by_partition: bool,
    /// The value of `--metrics-max-series`.
    pub max_series: Option<u32>,
}

/// What the metrics of one topic, group or queue need.
pub(super) struct SeriesDemand<const LEVELS: usize> {
    /// The ids of the tenants whose shares the series count against, from the outermost inwards.
    pub owners: [Option<u64>; LEVELS],
    pub series: usize,
    /// The number of partitions whose leaders must be queried.
    pub partitions: usize,
}

impl SeriesConfig {
    /// The maximum number of series in one metric.
    pub(super) fn limit(self) -> usize {
        let default = if self.by_partition { 10_000 } else { 1_000 };
        self.max_series.unwrap_or(default) as usize
    }

    /// Splits `items` into those that get metrics, and those that are left out. Among items with the same owners, the
    /// earlier ones are preferred.
    pub(super) fn select<T, const LEVELS: usize>(
        self,
        items: Vec<T>,
        demand_of: impl Fn(&T) -> SeriesDemand<LEVELS>,
    ) -> (Vec<T>, Vec<T>) {
        let ordered = fair_order(items, |item| {
            let demand = demand_of(item);
            (
                demand.owners,
                demand.partitions.max(demand.series * PARTITIONS_PER_SERIES),
            )
        });
        let mut free_series = self.limit();
        let mut free_partitions = free_series * PARTITIONS_PER_SERIES;
        ordered.into_iter().partition(|item| {
            let demand = demand_of(item);
            let fits = demand.series <= free_series && demand.partitions <= free_partitions;
            if fits {
                free_series -= demand.series;
                free_partitions -= demand.partitions;
            }
            fits
        })
    }
}

/// Counts what is left out, for the tenants that miss the most. The arguments have the account of each topic and group
/// that is left out.
pub(super) fn count_omitted(topics: impl Iterator<Item = Account>, groups: Vec<Account>) -> Vec<OmittedSeries> {
    let mut counts = BTreeMap::<Account, OmittedSeries>::new();
    for account in topics {
        counts.entry(account).or_default().topics += 1;
    }
    for account in groups {
        counts.entry(account).or_default().groups += 1;
    }
    let with_account = |(account, counts)| OmittedSeries {
        account: Some(encode_account(account)),
        ..counts
    };
    let mut omitted: Vec<OmittedSeries> = counts.into_iter().map(with_account).collect();
    omitted.sort_by_key(|counts| Reverse(counts.topics + counts.groups));
    omitted.truncate(MAX_WARNINGS);
    omitted
}
