//! Classifies the catalog's commands by what they use disk space for. The class decides whether a member with a full
//! disk still accepts a command.

use super::backup::BackupCommand;
use super::command::{CatalogCommand, TopicChange};
use super::migration::MigrationCommand;
use storage::machine::{Payload, SpaceNeed, SpaceUse};

/// Estimates how much disk space an encoded command needs, and for which purpose.
pub fn estimate_space(command: &Payload) -> SpaceNeed {
    let decoded = CatalogCommand::decode(&command.head);
    SpaceNeed::of(command, decoded.map_or(SpaceUse::Growth, |decoded| decoded.space_use()))
}

impl CatalogCommand {
    fn space_use(&self) -> SpaceUse {
        match self {
            Self::ReadBarrier
            | Self::DropNamespace { .. }
            | Self::DropDatabase { .. }
            | Self::DropTopic { .. }
            | Self::DropQueues(_) => SpaceUse::Deletion,
            Self::InitializeStore { .. }
            | Self::JoinNode { .. }
            | Self::Member(_)
            | Self::AlterNamespace { .. }
            | Self::SetDefaultRetention { .. }
            | Self::KeepStoreGroups { .. }
            | Self::DefineUser { only_first: true, .. }
            | Self::AlterUser { .. }
            | Self::DropUser { .. }
            | Self::Revoke { .. }
            | Self::CountWrongPassword { .. }
            | Self::CountWrongPasswordFrom { .. }
            | Self::ForgetWrongPasswords { .. }
            | Self::RecordAuthentication { .. } => SpaceUse::Maintenance,
            Self::AllocateProducerIds { .. } | Self::AllocateProducerIdsFrom { .. } => SpaceUse::Update,
            Self::DefineNamespace { .. }
            | Self::DefineDatabase { .. }
            | Self::DefineTopic { .. }
            | Self::DefineUser { .. }
            | Self::Grant { .. }
            | Self::AlterQuota { .. }
            | Self::DefineQueue(_)
            | Self::DefineQueueOnNewTopic { .. }
            | Self::AlterQueues { .. }
            | Self::AlterGroup { .. } => SpaceUse::Growth,
            Self::Backup(command) => match **command {
                BackupCommand::Schedule(_) | BackupCommand::NoteRestorePoint(_) => SpaceUse::Maintenance,
                BackupCommand::AbortRestore { .. }
                | BackupCommand::Release(_)
                | BackupCommand::Migration(MigrationCommand::Discard(_)) => SpaceUse::Deletion,
                BackupCommand::BeginRestore { .. }
                | BackupCommand::SkipDamaged { .. }
                | BackupCommand::FinishRestore { .. }
                | BackupCommand::Migration(_) => SpaceUse::Growth,
            },
            Self::AlterTopic { changes, .. } => topic_space_use(changes),
            Self::OnBehalfOf { command, .. }
            | Self::Avoiding { command, .. }
            | Self::WithTopicLimit { command, .. } => command.space_use(),
            Self::Batch(commands) => commands.iter().map(Self::space_use).max().unwrap_or(SpaceUse::Update),
        }
    }
}

/// Classifies the changes of a topic, to decide whether a member with a full disk accepts them. They count as `Growth`
/// if they add partitions. Otherwise they count as `Deletion` if any of them sets retention or cleanup. One such change
/// is enough, because Kafka's AlterConfigs always sends all other settings along with it.
fn topic_space_use(changes: &[TopicChange]) -> SpaceUse {
    use TopicChange::{Cleanup, Partitions, RetainBytes, RetainMs};
    if changes.iter().any(|change| matches!(change, Partitions(_))) {
        SpaceUse::Growth
    } else if changes
        .iter()
        .any(|change| matches!(change, RetainMs(_) | RetainBytes(_) | Cleanup(_)))
    {
        SpaceUse::Deletion
    } else {
        SpaceUse::Update
    }
}
