//! The types generated from `proto/tessaridb/backup/v1`.
#![allow(clippy::large_enum_variant)]

include!(concat!(env!("OUT_DIR"), "/tessaridb.backup.v1.rs"));
