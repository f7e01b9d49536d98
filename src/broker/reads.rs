//! Reads records and offsets, and waits for new records. The module `remote` reads from other members.

pub(super) mod batch_run;
pub(super) mod changes;
mod confirm;
mod count;
pub(super) mod fetch;
pub(super) mod follower;
pub(super) mod local;
pub(super) mod offset_query;
pub(super) mod pass;
pub(super) mod queries;
pub(super) mod record_watch;
pub(super) mod wakeups;
