//! The types generated from `proto/tessaridb/queues/v1`.
#![allow(clippy::large_enum_variant)]

proto::define_queues_types!();
