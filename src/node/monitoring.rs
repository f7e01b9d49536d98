//! Collects the metrics, and measures the node's load.

pub(super) mod cluster_metrics;
pub(super) mod collector;
pub(super) mod diagnostics;
pub(super) mod disk_forecast;
mod fair_order;
pub(super) mod group_metrics;
pub(super) mod limits;
pub(super) mod load;
mod queue_metrics;
pub(super) mod resources;
pub(super) mod series;
pub(super) mod topic_metrics;
