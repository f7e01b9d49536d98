//! Compares the committed offsets, settings and grants of fully migrated topics with Kafka's. The records are compared
//! by the migrator, the program that copies them from Kafka.

use crate::review::{Destination, group_scope_for, is_from};
use crate::{MigrationService, Result, acls, blocking};
use cluster::catalog::{CatalogState, Topic};
use consumer_groups::reader_name;
use migration_api::{Findings, Source};
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::PartitionId;

impl MigrationService {
    pub(crate) async fn compare(&self, state: Arc<CatalogState>, source: Source) -> Result<Findings> {
        let to = Destination::new(&source.scope, &self.kafka.names)?;
        let mut topics = BTreeMap::new();
        for found in &source.topics {
            if let Some(topic) = state.topic(&to.namespace, &to.database, &found.name)
                && is_from(topic, &source.scope.cluster)
            {
                topics.insert(found.name.clone(), topic.clone());
            }
        }
        let blocks = self.lagging_offsets(&state, &source, &topics).await?;
        let config = self.kafka.clone();
        // Operators may change grants and settings after the cut-over, so a mismatch is reported but does not block.
        blocking(move || {
            let mut differs = acls::missing_grants(&state, &to, &source.acls);
            for found in &source.topics {
                let Some(topic) = topics.get(&found.name) else { continue };
                for (key, value) in &kafka::translate_settings(&found.settings) {
                    if let Some(own) = kafka::topic_setting(topic, &config, key).filter(|own| own != value) {
                        differs.push(format!(
                            "topic {}: {key} is {value} in Kafka, and {own} in the store",
                            found.name
                        ));
                    }
                }
            }
            Ok(Findings { blocks, differs })
        })
        .await
    }

    /// Lists the groups whose committed offset in the store is missing or lower than in Kafka. A higher offset is
    /// normal, because consumers continue in the store.
    async fn lagging_offsets(
        &self,
        state: &CatalogState,
        source: &Source,
        topics: &BTreeMap<String, Arc<Topic>>,
    ) -> Result<Vec<String>> {
        let rows: Vec<_> = topics.values().cloned().collect();
        let Some(first) = rows.first() else {
            return Ok(Vec::new());
        };
        let group_scope = group_scope_for(state, &self.kafka.names, first.database);
        let present = self.present_offsets(group_scope.key(), &rows).await?;
        let mut lines = Vec::new();
        for (group, committed_offsets) in &source.groups {
            for found in committed_offsets {
                let Some(topic) = topics.get(&found.topic) else {
                    continue;
                };
                let own = present.get(&(reader_name(group), PartitionId::new(topic.id.0, found.partition)));
                if own.is_none_or(|own| own.offset < found.offset) {
                    lines.push(format!(
                        "group {group}: its committed offset in partition {} of {} is {} in Kafka, and {} in the \
                         store. Unless you have reset or deleted the group, a consumer still uses Kafka: give it the \
                         store's address",
                        found.partition,
                        found.topic,
                        found.offset,
                        own.map_or_else(|| "missing".to_owned(), |own| own.offset.to_string())
                    ));
                    break;
                }
            }
        }
        Ok(lines)
    }
}
