//! Parses ALTER QUOTA.

use super::super::ast::Administration;
use super::super::error::Error;
use super::Parser;
use cluster::catalog::{ObjectKind, QuotaEntity, QuotaKind, QuotaName, ScopeName};

impl Parser<'_> {
    pub(super) fn alter_quota(&mut self) -> Result<Administration, Error> {
        self.expect("FOR")?;
        let entity = self.quota_entity()?;
        let mut write = None;
        let mut read = None;
        let mut storage = None;
        let rate = |parser: &mut Self| parser.or_none(|parser| parser.count(1, i64::MAX as u64));
        while self.clause(&mut write, "WRITE", rate)?
            || self.clause(&mut read, "READ", rate)?
            || self.clause(&mut storage, "STORAGE", rate)?
        {}
        let given = [
            (QuotaKind::Write, write),
            (QuotaKind::Read, read),
            (QuotaKind::Storage, storage),
        ]
        .into_iter();
        let changes: Vec<_> = given.filter_map(|(kind, rate)| Some((kind, rate?))).collect();
        if changes.is_empty() {
            return Err(self.unexpected("WRITE or READ and the bytes per second, or STORAGE and the bytes"));
        }
        Ok(Administration::AlterQuota { entity, changes })
    }

    fn quota_entity(&mut self) -> Result<QuotaEntity, Error> {
        if self.eat("NAMESPACE")? {
            let name = self.name(ObjectKind::Namespace)?;
            return Ok(QuotaEntity::of_scope(ScopeName::Namespace(name)));
        }
        if self.eat("DATABASE")? {
            return self.database_scope().map(QuotaEntity::of_scope);
        }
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
            if is_default {
                return Err(self.unexpected("USER or CLIENT"));
            }
            if entity == QuotaEntity::default() {
                return Err(self.unexpected("DATABASE, NAMESPACE, USER or CLIENT"));
            }
            return Ok(entity);
        }
    }
}
