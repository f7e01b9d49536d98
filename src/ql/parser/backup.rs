//! Parses the statements about the backup.

use super::Parser;
use crate::ast::{BackupStatement, RestoreStatement};
use crate::error::Error;

impl Parser<'_> {
    /// Parses the clauses after `ALTER STORE BACKUP`.
    pub(super) fn alter_backup(&mut self) -> Result<BackupStatement, Error> {
        if self.eat("NONE")? {
            return Ok(BackupStatement::Stop);
        }
        let mut every_ms = None;
        let mut keep_ms = None;
        while self.clause(&mut every_ms, "EVERY", |parser| parser.positive_ms("EVERY"))?
            || self.clause(&mut keep_ms, "KEEP", |parser| parser.positive_ms("KEEP"))?
        {}
        Ok(BackupStatement::Start { every_ms, keep_ms })
    }

    pub(super) fn backup_store(&mut self) -> Result<BackupStatement, Error> {
        self.expect("STORE")?;
        let is_forced = self.eat("FORCE")?;
        Ok(BackupStatement::Save { is_forced })
    }

    pub(super) fn restore(&mut self) -> Result<BackupStatement, Error> {
        let topic = match self.one_of(&["TOPIC", "STORE"])? {
            "TOPIC" => Some(self.topic()?),
            _ => None,
        };
        let mut at = None;
        let mut new_name = None;
        let mut retain_none = None;
        let mut skip_damaged = None;
        let mut skip_expired = None;
        while self.clause(&mut at, "AT", Self::point_in_time)?
            || topic.is_some() && self.clause(&mut new_name, "AS", Self::topic)?
            || self.clause(&mut retain_none, "RETAIN NONE", |_| Ok(()))?
            || self.eat("SKIP")?
                && match self.one_of(&["DAMAGED", "EXPIRED"])? {
                    "DAMAGED" => self.once(&mut skip_damaged, "SKIP DAMAGED", |_| Ok(()))?,
                    _ => self.once(&mut skip_expired, "SKIP EXPIRED", |_| Ok(()))?,
                }
        {}
        Ok(BackupStatement::Restore(RestoreStatement {
            topic,
            new_name,
            at,
            lifts_retention: retain_none.is_some(),
            skips_damaged: skip_damaged.is_some(),
            skips_expired: skip_expired.is_some(),
        }))
    }
}
