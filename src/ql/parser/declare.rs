//! Parses declarations of namespaces and databases.

use super::super::ast::{Declaration, NamespaceSettings, Statement};
use super::super::error::Error;
use super::Parser;
use cluster::catalog::{Acknowledge, MAX_REPLICAS, ObjectKind};

impl Parser<'_> {
    pub(super) fn use_(&mut self) -> Result<Statement, Error> {
        // Peek first, so that a lexer error is returned at once. The code below treats any error as a missing keyword,
        // and then tries the short form `USE shop.orders`.
        self.peek()?;
        let namespace = match self.one_of(&["NAMESPACE", "DATABASE"]) {
            Ok("NAMESPACE") => Some(self.name(ObjectKind::Namespace)?),
            Ok(_) => None,
            Err(error) => return self.use_dotted().map_err(|_| error),
        };
        let database = if namespace.is_none() || self.eat("DATABASE")? {
            Some(self.name(ObjectKind::Database)?)
        } else {
            None
        };
        Ok(Statement::Use { namespace, database })
    }

    /// Parses the short form `USE shop.orders`.
    fn use_dotted(&mut self) -> Result<Statement, Error> {
        let namespace = Some(self.name(ObjectKind::Namespace)?);
        self.expect_mark('.')?;
        let database = Some(self.name(ObjectKind::Database)?);
        Ok(Statement::Use { namespace, database })
    }

    pub(super) fn define_namespace(&mut self) -> Result<Declaration, Error> {
        let if_not_exists = self.if_not_exists()?;
        let name = self.name(ObjectKind::Namespace)?;
        Ok(Declaration::DefineNamespace {
            if_not_exists,
            name,
            settings: self.namespace_settings()?,
        })
    }

    pub(super) fn alter_namespace(&mut self) -> Result<Declaration, Error> {
        let name = self.name(ObjectKind::Namespace)?;
        if self.eat("DEFAULT")? {
            return self.default_retention(Some(name));
        }
        let settings = self.namespace_settings()?;
        if settings == NamespaceSettings::default() {
            return Err(self.unexpected("REPLICATION or ACKNOWLEDGE or DEFAULT"));
        }
        Ok(Declaration::AlterNamespace { name, settings })
    }

    fn namespace_settings(&mut self) -> Result<NamespaceSettings, Error> {
        let mut settings = NamespaceSettings::default();
        while self.clause(&mut settings.replication, "REPLICATION", Self::replication)?
            || self.clause(&mut settings.acknowledge, "ACKNOWLEDGE", Self::acknowledge)?
        {}
        Ok(settings)
    }

    /// Parses what follows `DEFAULT` in `DEFAULT RETAIN ..`. Without a `namespace`, the default applies to the store.
    pub(super) fn default_retention(&mut self, namespace: Option<String>) -> Result<Declaration, Error> {
        self.expect("RETAIN")?;
        let ms = self.or_none(|parser| parser.positive_ms("RETAIN"))?;
        Ok(Declaration::DefaultRetention { namespace, ms })
    }

    fn replication(&mut self) -> Result<Option<u8>, Error> {
        match self.one_of(&["NONE", "FACTOR", "DEFAULT"])? {
            "NONE" => Ok(Some(1)),
            "DEFAULT" => Ok(None),
            _ => self.count(1, MAX_REPLICAS.into()).map(Some),
        }
    }

    fn acknowledge(&mut self) -> Result<Acknowledge, Error> {
        Ok(match self.one_of(&["LEADER", "MAJORITY"])? {
            "LEADER" => Acknowledge::Leader,
            _ => Acknowledge::Majority,
        })
    }

    pub(super) fn define_database(&mut self) -> Result<Declaration, Error> {
        Ok(Declaration::DefineDatabase {
            if_not_exists: self.if_not_exists()?,
            name: self.name(ObjectKind::Database)?,
        })
    }
}
