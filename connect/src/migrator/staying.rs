//! Lists the topics and groups that a migration leaves in Kafka.

use super::survey::Survey;
use super::{Migrator, StepError};
use crate::inspector::KafkaGroup;

impl Migrator {
    /// Prints a line for each topic and group that neither this migration nor an earlier wave takes along.
    pub(super) fn list_staying(&self, survey: &Survey, groups: &[KafkaGroup]) -> Result<(), StepError> {
        let selection = &self.config.section.topics;
        let copies = self.status()?;
        let stays = |name: &str| !selection.contains(name) && copies.get(name).is_none_or(|copy| !copy.is_finished);
        for name in survey.listed.iter().filter(|name| stays(name)) {
            let reason = match name.as_str() {
                "__consumer_offsets" => "it holds Kafka's own state. Committed offsets move with their topics".into(),
                "__transaction_state" | "__share_group_state" | "__remote_log_metadata" => {
                    "it holds Kafka's own state".into()
                }
                _ if selection.is_all() => {
                    format!("its name begins with __. To take it along, set topics = [\"^.*\", \"{name}\"] in [move]")
                }
                _ => "it is not selected. To take it along, add its name to move.topics".into(),
            };
            self.report.line("stays", format!("topic {name}: {reason}"));
        }
        for group in groups {
            let offsets = &group.committed_offsets;
            if offsets.iter().all(|committed| stays(&committed.topic)) {
                let text = format!("group {}: it has no committed offset in a topic that moves", group.id);
                self.report.line("stays", text);
            }
        }
        Ok(())
    }
}
