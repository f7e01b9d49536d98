//! The migration requests that change the catalog.

use crate::review::Review;
use crate::{MigrationService, Result, ended, not_stored, unavailable};
use auth::{AccessTarget, Action, Caller, permissions_of};
use cluster::catalog::{
    CatalogCommand, CatalogFailure, CatalogState, MigratingTopic, MigrationCommand, Requester, Topic,
};
use futures::FutureExt;
use migration_api::{Findings, MigrationError, Source};
use std::ops::Range;
use std::sync::Arc;
use storage::ids::TopicId;
use storage::planted::{self, Bug};

/// For each partition of a migrating topic, the offsets that the migrator has announced it will copy from Kafka.
pub(crate) fn declared_offsets(topic: &Topic) -> &[Range<i64>] {
    topic.migrated_from.as_ref().map_or(&[], |source| &source.offsets)
}

impl Review {
    fn declarations(&self) -> Vec<CatalogCommand> {
        let declare = |topic: &MigratingTopic| MigrationCommand::Declare(Box::new(topic.clone())).into();
        self.topics.iter().map(declare).collect()
    }

    fn audit_lines(&self, step: &str) -> Vec<String> {
        let cluster = &self.source.scope.cluster;
        let line = |topic: &MigratingTopic| {
            format!(
                "{step} the migration of {} from cluster {cluster}",
                topic.path.join(".")
            )
        };
        self.topics.iter().map(line).collect()
    }

    /// Looks up each of [`Self::topics`] in the catalog. Fails unless all of them are still migrating, and so hidden
    /// from clients.
    fn hidden_topics(&self, state: &CatalogState) -> Result<Vec<Arc<Topic>>> {
        let find = |migrating: &MigratingTopic| {
            let [namespace, database, name] = &migrating.path;
            let (topic, _) = state.migrating_topic(state.declared_topic(namespace, database, name)?.id)?;
            Some(topic.clone())
        };
        self.topics
            .iter()
            .map(|migrating| find(migrating).ok_or_else(ended))
            .collect()
    }
}

impl MigrationService {
    pub(crate) async fn declare(
        &self,
        caller: &Caller,
        state: Arc<CatalogState>,
        mut source: Source,
    ) -> Result<Findings> {
        source.groups.clear();
        source.acls.clear();
        let review = self.review(state, source).await?;
        if !review.is_blocked() {
            self.declare_topics(caller, &review).await?;
        }
        Ok(review.findings)
    }

    /// Creates or updates the migrating topics in the catalog, hidden from clients. Raises their log starts to the
    /// first offsets that will be copied, and returns the topics.
    async fn declare_topics(&self, caller: &Caller, review: &Review) -> Result<Vec<Arc<Topic>>> {
        self.propose(caller, review.declarations(), review.audit_lines("declare"))
            .await?;
        let state = self.current_catalog().await?;
        let topics = review.hidden_topics(&state)?;
        self.raise_starts(&topics).boxed().await?;
        Ok(topics)
    }

    pub(crate) async fn finish(
        &self,
        caller: &Caller,
        state: Arc<CatalogState>,
        mut source: Source,
    ) -> Result<Findings> {
        for topic in &mut source.topics {
            topic.starts_anew = false;
        }
        let review = self.review(state.clone(), source).await?;
        if review.is_blocked() || review.topics.is_empty() {
            return Ok(review.findings);
        }
        // Update the topics in the catalog, because their settings and log starts in Kafka may have changed since the
        // last round of copying. The update would also create missing topics, which `Finish` must not do. So first
        // check that all topics exist.
        review.hidden_topics(&state)?;
        let topics = self.declare_topics(caller, &review).await?;
        self.check_complete(&review, &topics).await?;
        if !planted::has(Bug::MigratesNoOffsets) {
            self.store_offsets(&review, &topics).boxed().await?;
        }

        // Write the topics' settings again, in the same catalog change that finishes the migration. Since the update
        // above, a delayed request of another migrator process may have replaced them with older settings.
        let mut commands = review.declarations();
        let mut lines = review.audit_lines("finish");
        for topic in &topics {
            let offsets = declared_offsets(topic).to_vec();
            commands.push(
                MigrationCommand::Finish {
                    topic: topic.id,
                    offsets,
                }
                .into(),
            );
        }
        for (line, grant) in review.grants {
            lines.push(line);
            commands.push(grant);
        }
        self.propose(caller, commands, lines).await?;
        Ok(review.findings)
    }

    /// Checks that the copy of each partition is complete: it has exactly the offsets that the migrator announced, and
    /// ends where Kafka's partition ends. After this check, a migrator's write that is still in flight can only repeat
    /// stored records.
    async fn check_complete(&self, review: &Review, topics: &[Arc<Topic>]) -> Result<()> {
        let stored = self.stored_offsets(topics).await?;
        for ((topic, migrating), stored) in topics.iter().zip(&review.topics).zip(stored) {
            let in_kafka = migrating.source.offsets.iter().map(|offsets| offsets.end);
            if stored != declared_offsets(topic) || !in_kafka.eq(stored.iter().map(|offsets| offsets.end)) {
                return Err(MigrationError::Stale(format!(
                    "topic {}: the copy does not have Kafka's offsets; stop its producers, and repeat the command",
                    topic.name
                )));
            }
        }
        Ok(())
    }

    pub(crate) async fn note_round(
        &self,
        caller: &Caller,
        state: &CatalogState,
        topics: &[u64],
        started_ms: i64,
    ) -> Result<()> {
        let mut commands = Vec::new();
        for topic in topics.iter().copied().map(TopicId) {
            state.migrating_topic(topic).ok_or_else(ended)?;
            commands.push(MigrationCommand::NoteRound { topic, started_ms }.into());
        }
        self.propose(caller, commands, Vec::new()).await
    }

    pub(crate) async fn discard(&self, caller: &Caller, state: &CatalogState, topics: &[u64]) -> Result<()> {
        let mut commands = Vec::new();
        let mut lines = Vec::new();
        for (topic, _) in topics.iter().filter_map(|id| state.migrating_topic(TopicId(*id))) {
            commands.push(MigrationCommand::Discard(topic.id).into());
            lines.push(format!("discard the migration of {}", topic.full_name()));
        }
        self.propose(caller, commands, lines).await
    }

    /// Applies all commands or none to the catalog, and waits until the members have learned of the change.
    async fn propose(&self, caller: &Caller, commands: Vec<CatalogCommand>, audit_lines: Vec<String>) -> Result<()> {
        if commands.is_empty() {
            return Ok(());
        }
        let command = CatalogCommand::Batch(commands).on_behalf_of(Some(self.requester(caller)?));
        auth::check_audit_capacity().map_err(unavailable)?;
        let begin = |line| self.auth.audit().begin(&caller.subject, caller.origin, line);
        let entries: Vec<_> = audit_lines.into_iter().map(begin).collect();
        let result = self.broker.declarations.declare(command).await;
        for entry in entries {
            entry.finish(&result, |failure| matches!(failure, CatalogFailure::Range(_)));
        }
        match result {
            Ok(_) => Ok(()),
            Err(CatalogFailure::Range(error)) => Err(not_stored(error)),
            // The catalog has changed since the request was validated. Return a retriable error: the retry is validated
            // again, and that reports the cause.
            Err(CatalogFailure::Refused(error)) => Err(unavailable(error)),
        }
    }

    fn requester(&self, caller: &Caller) -> Result<Requester> {
        let state = self.auth.view();
        match permissions_of(&state, &caller.subject) {
            Ok(permissions) if permissions.may(Action::Administer, AccessTarget::Store) => {
                Ok(permissions.user().into())
            }
            _ => Err(MigrationError::Invalid(
                "this user no longer owns the store; name an owner in [move]".to_owned(),
            )),
        }
    }
}
