//! Background work on the partition logs.

pub(super) mod compaction;
pub(super) mod repair;
pub(super) mod retention;
pub(super) mod scrub;
pub(super) mod space;
pub(super) mod storage_quotas;
pub(super) mod throttle;
