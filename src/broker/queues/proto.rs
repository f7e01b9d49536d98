//! The types generated from `proto/tessaridb/queues/v1`.
#![allow(missing_docs, clippy::large_enum_variant)]

include!(concat!(env!("OUT_DIR"), "/tessaridb.queues.v1.rs"));
