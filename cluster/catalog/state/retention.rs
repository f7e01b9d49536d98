//! The default retention. A topic copies the default when it is declared, so a later change of the default deletes
//! nothing.

use super::CatalogState;
use crate::{CatalogError, CleanupPolicy, TopicSpec};
use std::sync::Arc;

impl CatalogState {
    /// The store's default retention for new topics, in milliseconds.
    pub fn default_retain_ms(&self) -> Option<u64> {
        self.default_retain_ms
    }

    /// The retention of a new topic in milliseconds. `None` keeps records for ever. The default does not apply to
    /// compacted topics, because retention would delete the newest record of a key.
    pub fn retain_ms_for(&self, namespace: &str, spec: &TopicSpec) -> Option<u64> {
        // A Kafka client asks for unlimited retention with `retention.ms=-1`, which leaves `retain_ms` unset. So check
        // the Kafka configs too, or the default would override that choice.
        let has_own = spec.retain_ms.is_some() || spec.kafka_configs.contains_key("retention.ms");
        if has_own || spec.cleanup.policy != CleanupPolicy::Delete {
            return spec.retain_ms;
        }
        let of_namespace = self.namespace(namespace).and_then(|row| row.default_retain_ms);
        of_namespace.or(self.default_retain_ms)
    }

    pub(super) fn set_default_retention(
        &mut self,
        namespace: Option<String>,
        ms: Option<u64>,
    ) -> Result<(), CatalogError> {
        match namespace {
            None => self.default_retain_ms = ms,
            Some(name) => {
                self.find_namespace(&name)?;
                Arc::make_mut(&mut self.namespaces[&name]).default_retain_ms = ms;
            }
        }
        Ok(())
    }
}
