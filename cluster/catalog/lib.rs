//! The catalog's state, and the commands that change it: namespaces, databases, topics, users, members and settings.
//!
//! [`CatalogState::apply`] is deterministic and does no I/O. This crate knows nothing of Raft: the module
//! `cluster::catalog` replicates the state, and re-exports all of these types.

mod accounts;
mod authentication_history;
mod backup;
mod cleanup;
mod command;
mod error;
mod gaps;
mod grants;
mod group_settings;
pub mod identifier;
mod member;
mod migration;
mod model;
mod names;
mod queues;
mod quotas;
mod reassignments;
mod restore_report;
mod space_use;
mod state;
mod subjects;
mod users;
mod version;

pub use accounts::{Account, Charge, Charges, Tenant, limit_for_new_groups};
pub use authentication_history::{Guess, KnownClient, MAX_NAMES as MAX_AUTHENTICATION_NAMES, WrongPasswords};
pub use backup::{BackupCommand, BackupSchedule, Restore, RestoreSpec, RestoreState};
pub use cleanup::{Cleanup, CleanupChange, CleanupPolicy};
pub use command::{
    CatalogCommand, CatalogReply, CatalogResult, Requester, ScopeName, TopicChange, TopicSpec, UserChange, UserRef,
    decode_result, encode_result,
};
pub use error::{CatalogError, ObjectKind};
pub use gaps::{GAPS_VERSION, Gaps};
pub use grants::{Grant, Grants, Operation, Resource, ResourceKind};
pub use group_settings::{GroupSetting, GroupSettings, SettingValue};
pub use member::{
    Departure, DropMode, KafkaAddress, MAX_LISTENERS, Member, MemberChange, MemberCommand, MemberPhase, MemberSpec,
    ReportedAddresses, Roles, check_rack,
};
pub use migration::{KafkaSource, MigratingTopic, MigrationCommand};
pub use model::{
    Acknowledge, Database, Namespace, PasswordHash, PreviousTopic, RangeRow, RestoreSource, Role, Scope, ScopeKey,
    Split, Topic, User,
};
pub use names::{MAX_GROUP_ID, MAX_NAME, MAX_TOPIC_NAME, check_name};
pub use queues::{DeadLetterFault, DeadLetterTopic, Queue, QueueKind, QueueRules, StreamStart};
pub use quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaRates};
pub use reassignments::{ReassignmentChange, ReassignmentSettings};
pub use restore_report::{LackingOffsets, RestoreReport};
pub use space_use::estimate_space;
pub use state::{
    Candidate, CatalogProgress, CatalogState, KeptTopic, MAX_DECLARED_BYTES, MAX_PARTITIONS, MAX_REPLICAS, Rows,
    SKIPPED_TERMS, SavedCatalog, SavedRows,
};
pub use subjects::{check_subject, print_attribute};
