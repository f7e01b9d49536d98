//! The types generated from `proto/tessaridb/queues/v1`.
#![allow(clippy::large_enum_variant)]

include!(concat!(env!("OUT_DIR"), "/tessaridb.queues.v1.rs"));
