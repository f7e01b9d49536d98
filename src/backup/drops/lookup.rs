//! Finds the restore point for the restore of a topic that may have been dropped.

use crate::error::{BackupError, Result, separate_damage, within};
use crate::generated::DroppedTopic;
use crate::history::{History, LoadedRestorePoint, datetime, read_restore_point};
use crate::restore_point::RestorePoint;
use crate::{Backup, RestoreRequest, TopicRestore};
use cluster::catalog::Topic;
use std::sync::Arc;
use storage::ids::{PartitionId, TopicId};
use tokio::time::timeout;

/// How many of the oldest topics with one name an error lists.
const LISTED_DROPS: usize = 10;

impl Backup {
    /// Reads the bucket's history for a restore. If the request names a dropped topic that is still kept on disk, first
    /// waits for the backup to save that topic.
    ///
    /// # Errors
    /// The members still have unsaved records of the topic after the wait. Unsaved records in a range that does not
    /// respond cause no error. That range may be lost for good, and its loss may be the reason for the restore.
    pub(crate) async fn history_for(&self, request: &RestoreRequest) -> Result<History> {
        let bucket = self.bucket()?;
        // Bring this member's catalog up to date, because the requested topic may have just been dropped.
        let limit = self.broker.timing().failover();
        within(limit, "the catalog", self.broker.catalog().read_barrier()).await?;
        let unsaved = match &request.topic {
            Some(names) if request.at_ms.is_none() => self.wait_until_saved(&names.from.join(".")).await,
            _ => None,
        };
        let history = History::read(bucket).await?;
        if let Some(topic) = unsaved
            && !request.skips_damaged
        {
            let point = &history.newest.point;
            let is_uploading = point.lags.of_topic(topic.id).iter().any(|lag| lag.end.is_some());
            if is_uploading || point.closed_topic(&topic).is_none() {
                return Err(BackupError::Unavailable(format!(
                    "the last records of the dropped topic {} are not saved yet, and INFO FOR BACKUP says why; \
                     try again later, or add SKIP DAMAGED to restore it without them",
                    topic.full_name()
                )));
            }
            let is_given_up = |index| {
                let saved = point.partitions.get(&PartitionId::new(topic.id.0, index));
                saved.is_some_and(|saved| saved.start < topic.gaps.first_offset(index))
            };
            if point.lags.of_topic(topic.id).iter().any(|lag| is_given_up(lag.index)) {
                return Err(BackupError::Invalid(format!(
                    "the backup has only the records of {} from before a range was given up. Add SKIP DAMAGED to \
                     restore these. BACKUP STORE FORCE then saves the later ones, which RESTORE TOPIC .. AT can get",
                    topic.full_name()
                )));
            }
        }
        Ok(history)
    }

    /// Waits until the backup has saved the most recently dropped topic with this full name, and the catalog no longer
    /// keeps it. Returns the topic if it is still kept when the wait times out.
    async fn wait_until_saved(&self, name: &str) -> Option<Arc<Topic>> {
        let catalog = self.broker.catalog();
        let topic = catalog
            .view()
            .kept_topics()
            .filter(|kept| kept.topic.full_name() == name)
            .last()?
            .topic
            .clone();
        let id = topic.id;
        let released = catalog.wait_for(|now| now.is_deleted(id).then_some(()));
        timeout(self.broker.timing().bulk_response(), released)
            .await
            .is_err()
            .then_some(topic)
    }

    /// Loads the requested restore point. If the request names a dropped topic, the catalog of the returned restore
    /// point includes that topic.
    pub(crate) async fn find_restore_point(
        &self,
        history: History,
        request: &RestoreRequest,
    ) -> Result<LoadedRestorePoint> {
        let Some(names) = &request.topic else {
            let mut read = history.at(request.at_ms).await?;
            for topic in read.point.declarations.clone().topics() {
                if request.at_ms.is_none() && self.has_dropped(&read.point, topic) {
                    read.point.note_unknown_ends(topic);
                }
            }
            return Ok(read);
        };
        let name = names.from.join(".");
        let newest = &history.newest.point;
        let mut drops = newest.dropped_topics();
        drops.retain(|dropped| dropped.name == name);
        let dropped = match request.at_ms {
            Some(at_ms) => drops.iter().rfind(|dropped| dropped.time_ms == at_ms).cloned(),
            None => drops.pop_if(|_| names.find(newest).is_none()),
        };
        let mut read = match &dropped {
            Some(dropped) => self.read_dropped(dropped).await?,
            None => history.at(request.at_ms).await?,
        };
        let Some(topic) = names.find(&read.point).cloned() else {
            return Ok(read);
        };
        let may_be_unsaved = match &dropped {
            Some(dropped) => dropped.closed.is_none(),
            None => request.at_ms.is_none() && self.has_dropped(&read.point, &topic),
        };
        if may_be_unsaved {
            read.point.note_unknown_ends(&topic);
        }
        if let Some(earlier) = drops.last().filter(|_| request.at_ms.is_none())
            && !self.is_restored_from(&topic, earlier, names).await?
        {
            let newest_ms = dropped.map_or(read.point.header.time_ms, |dropped| dropped.time_ms);
            let listed = drops.iter().take(LISTED_DROPS);
            let times = Vec::from_iter(listed.map(|dropped| format!("AT {}", datetime(dropped.time_ms))));
            return Err(BackupError::Invalid(format!(
                "the backup has {} topics named {name}. Add {} for the one that was dropped then, or AT {} for the \
                 newest. INFO FOR BACKUP lists all drops",
                drops.len() + 1,
                times.join(" or "),
                datetime(newest_ms)
            )));
        }
        Ok(read)
    }

    /// The last restore point that has the dropped topic, with that topic in its catalog.
    async fn read_dropped(&self, dropped: &DroppedTopic) -> Result<LoadedRestorePoint> {
        let mut read = read_restore_point(self.bucket()?, dropped.manifest).await?;
        if let Some(id) = dropped.closed {
            read.point.reopen(TopicId(id))?;
        }
        Ok(read)
    }

    /// Whether `topic` continues the `earlier` topic of its name. A restore keeps a topic's uuid.
    async fn is_restored_from(&self, topic: &Topic, earlier: &DroppedTopic, names: &TopicRestore) -> Result<bool> {
        let read = separate_damage(self.read_dropped(earlier).await)?;
        Ok(read.is_ok_and(|read| names.find(&read.point).is_some_and(|saved| saved.uuid == topic.uuid)))
    }

    /// Whether this store has dropped `topic`, a topic in the restore point. The drop counts even if no backup round
    /// has noticed it yet.
    fn has_dropped(&self, point: &RestorePoint, topic: &Topic) -> bool {
        let catalog = self.broker.catalog().view();
        catalog.store() == point.declarations.store() && catalog.was_dropped(topic.id)
    }
}
