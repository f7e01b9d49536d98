//! Request handlers, one file per family. A handler gets the call and the decoded request, and returns the response. It
//! has no state and does no I/O of its own. Every error is part of the response.

pub(super) mod acls;
pub(super) mod admin_topics;
pub(super) mod api_versions;
pub(super) mod cluster_info;
pub(super) mod configs;
pub(super) mod delete_records;
pub(super) mod elections;
pub(super) mod fetch;
pub(super) mod groups;
pub(super) mod list_offsets;
pub(super) mod metadata;
pub(super) mod produce;
pub(super) mod producer_ids;
pub(super) mod quorum;
pub(super) mod quotas;
pub(super) mod sasl;
pub(super) mod scram;
pub(crate) mod share;
