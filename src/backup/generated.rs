//! The types generated from `proto/tessaridb/backup/v1`.
#![allow(clippy::large_enum_variant)]

proto::define_backup_types!();
