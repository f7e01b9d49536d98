//! The catalog: the store's metadata, such as topics, users and members. It is the state of the system range, and every
//! member holds a replica.
//!
//! ```text
//!   Catalog::propose(command) --> system range --> CatalogMachine::apply --> CatalogState::apply --> view published
//!   Catalog::view()           <-- lock-free, an immutable snapshot
//! ```
//!
//! A proposal's response arrives after the view that contains it is published on this node.

mod accounts;
mod authentication_history;
mod backup;
mod barrier;
mod cleanup;
mod command;
mod error;
mod grants;
mod group_settings;
mod handle;
pub mod identifier;
mod lag;
mod machine;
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
mod users;
mod version;

pub use accounts::{Account, Charge, Charges};
pub use authentication_history::{Guess, KnownClient, MAX_NAMES as MAX_AUTHENTICATION_NAMES, WrongPasswords};
pub use backup::{BackupCommand, BackupSchedule, Restore, RestoreSpec, RestoreState};
pub use barrier::Unconfirmed;
pub use cleanup::{Cleanup, CleanupChange, CleanupPolicy};
pub use command::{CatalogCommand, CatalogReply, Requester, ScopeName, TopicChange, TopicSpec, UserChange, UserRef};
pub use error::{CatalogError, CatalogFailure, ObjectKind};
pub use grants::{Grant, Grants, Operation, Resource, ResourceKind};
pub use group_settings::{GroupSetting, GroupSettings, SettingValue};
pub use handle::{Catalog, CatalogSource};
pub use lag::{CatalogLags, CatalogProgress};
pub use machine::CatalogMachine;
pub use member::{
    KafkaAddress, MAX_LISTENERS, Member, MemberChange, MemberCommand, MemberPhase, MemberSpec, ReportedAddresses,
    Roles, check_rack,
};
pub use migration::{KafkaSource, MigratingTopic, MigrationCommand};
pub use model::{
    Acknowledge, Database, Namespace, PasswordHash, PreviousTopic, RangeRow, RestoreSource, Role, Scope, Split, Topic,
    User,
};
pub use names::{MAX_GROUP_ID, MAX_NAME, MAX_TOPIC_NAME, check_name};
pub use queues::{DeadLetterFault, DeadLetterTopic, Queue, QueueKind, QueueRules, StreamStart};
pub use quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaRates};
pub use reassignments::{ReassignmentChange, ReassignmentSettings};
pub use restore_report::{LackingOffsets, RestoreReport};
pub use state::{CatalogState, KeptTopic, MAX_DECLARED_BYTES, MAX_PARTITIONS, MAX_REPLICAS, SavedCatalog, SavedRows};

pub(crate) use state::Candidate;
