//! Parses ALTER QUOTA.

use super::super::ast::Administration;
use super::super::error::Error;
use super::Parser;
use cluster::catalog::{ObjectKind, QuotaEntity, QuotaKind, QuotaName};

impl Parser<'_> {
    pub(super) fn alter_quota(&mut self) -> Result<Administration, Error> {
        self.expect("FOR")?;
        let entity = self.quota_entity()?;
        let (mut write, mut read) = (None, None);
        let rate = |parser: &mut Self| parser.or_none(|parser| parser.count(1, i64::MAX as u64));
        while self.clause(&mut write, "WRITE", rate)? || self.clause(&mut read, "READ", rate)? {}
        let given = [(QuotaKind::Write, write), (QuotaKind::Read, read)].into_iter();
        let changes: Vec<_> = given.filter_map(|(kind, rate)| Some((kind, rate?))).collect();
        if changes.is_empty() {
            return Err(self.unexpected("WRITE or READ, and the bytes per second"));
        }
        Ok(Administration::AlterQuota { entity, changes })
    }

    fn quota_entity(&mut self) -> Result<QuotaEntity, Error> {
        let mut entity = QuotaEntity::default();
        loop {
            let is_default = self.eat("DEFAULT")?;
            let default = is_default.then_some(QuotaName::Default);
            let user = |parser: &mut Self| match default.clone() {
                None => parser.name(ObjectKind::User).map(QuotaName::Named),
                Some(default) => Ok(default),
            };
            let client = |parser: &mut Self| match default.clone() {
                None => parser.string().map(QuotaName::Named),
                Some(default) => Ok(default),
            };
            if self.clause(&mut entity.user, "USER", user)? || self.clause(&mut entity.client, "CLIENT", client)? {
                continue;
            }
            if is_default || entity == QuotaEntity::default() {
                return Err(self.unexpected("USER or CLIENT"));
            }
            return Ok(entity);
        }
    }
}
