//! Parses statements about the members of the store.

use super::super::ast::{Administration, Statement};
use super::super::error::Error;
use super::Parser;
use cluster::catalog::{MemberChange, MemberSpec, ObjectKind, ReassignmentChange, Roles};
use std::collections::BTreeMap;
use storage::ids::NodeId;

impl Parser<'_> {
    pub(super) fn define_replica(&mut self) -> Result<Administration, Error> {
        let if_not_exists = self.if_not_exists()?;
        let name = self.name(ObjectKind::Replica)?;
        let mut at = None;
        let mut clients_at = None;
        let mut http_at = None;
        let mut kafka = None;
        let mut node = None;
        let mut roles = None;
        let mut rack = None;
        let mut listeners = BTreeMap::new();
        while self.clause(&mut at, "AT", Self::string)?
            || self.clause(&mut clients_at, "CLIENTS AT", Self::string)?
            || self.clause(&mut http_at, "HTTP AT", Self::string)?
            || self.kafka_clause(&mut kafka, &mut listeners)?
            || self.clause(&mut node, "NODE", Self::node_id)?
            || self.clause(&mut rack, "RACK", Self::string)?
            || self.clause(&mut roles, "ROLES", Self::roles)?
        {}
        let Some(at) = at else {
            return Err(self.unexpected("AT and the member's address"));
        };
        let spec = MemberSpec {
            name,
            at,
            clients_at,
            http_at,
            hidden: kafka == Some(None),
            kafka_at: kafka.flatten(),
            listeners,
            node,
            roles,
            rack,
        };
        Ok(Administration::DefineReplica { if_not_exists, spec })
    }

    pub(super) fn alter_replica(&mut self) -> Result<Administration, Error> {
        let name = self.name(ObjectKind::Replica)?;
        let change = match self.one_of(&["AT", "CLIENTS", "HTTP", "KAFKA", "RACK", "ROLES", "LEADS", "CANCEL"])? {
            "CANCEL" => return self.expect("DROP").map(|()| Administration::CancelDrop(name)),
            "AT" => MemberChange::At(self.string()?),
            "CLIENTS" => MemberChange::ClientsAt(self.address_or_none()?),
            "HTTP" => MemberChange::HttpAt(self.address_or_none()?),
            "KAFKA" if self.eat("LISTENER")? => {
                MemberChange::ListenerAt(self.name(ObjectKind::Listener)?, self.address_or_none()?)
            }
            "KAFKA" => MemberChange::KafkaAt(self.address_or_none()?),
            "RACK" => MemberChange::Rack(self.or_none(Self::string)?),
            "ROLES" => MemberChange::Roles(self.roles()?),
            _ => MemberChange::Leads(self.or_none(|parser| parser.count(0, u32::MAX.into()))?),
        };
        Ok(Administration::AlterReplica { name, change })
    }

    pub(super) fn alter_store(&mut self) -> Result<Statement, Error> {
        let change = match self.one_of(&[
            "PAUSE", "RESUME", "MOVE", "REPLACE", "DEFAULT", "HOLD", "RELEASE", "BACKUP", "GIVE",
        ])? {
            "BACKUP" => return self.alter_backup().map(Statement::Backup),
            "DEFAULT" => return self.default_retention(None).map(Statement::Declare),
            verb @ ("HOLD" | "RELEASE") => {
                self.expect("VERSION")?;
                let is_held = verb == "HOLD";
                return Ok(Statement::Administer(Administration::HoldVersion { is_held }));
            }
            "GIVE" => {
                self.expect("UP")?;
                self.expect("RANGE")?;
                let ranges = self.list(|parser| parser.count(1, u32::MAX.into()))?;
                return Ok(Statement::Administer(Administration::GiveUpRanges(ranges)));
            }
            "MOVE" => {
                self.expect("RATE")?;
                ReassignmentChange::BytesPerSecond(self.or_none(|parser| parser.count(1, i64::MAX as u64))?)
            }
            "REPLACE" => {
                self.expect("AFTER")?;
                ReassignmentChange::ReplaceAfterMs(self.or_none(Self::ms)?)
            }
            verb => {
                self.expect("MOVES")?;
                ReassignmentChange::IsPaused(verb == "PAUSE")
            }
        };
        Ok(Statement::Administer(Administration::AlterReassignments(change)))
    }

    pub(super) fn node_roles(&mut self) -> Result<Administration, Error> {
        self.expect("ROLES")?;
        self.roles().map(Administration::NodeRoles)
    }

    /// Parses `KAFKA [LISTENER name] AT '..' | NONE`. Returns false if the next token is not `KAFKA`.
    fn kafka_clause(
        &mut self,
        unnamed: &mut Option<Option<String>>,
        named: &mut BTreeMap<String, Option<String>>,
    ) -> Result<bool, Error> {
        if !self.eat("KAFKA")? {
            return Ok(false);
        }
        if !self.eat("LISTENER")? {
            return self.once(unnamed, "KAFKA", Self::address_or_none);
        }
        let name = self.name(ObjectKind::Listener)?;
        if named.contains_key(&name) {
            return Err(self.invalid("the listener is given twice"));
        }
        named.insert(name, self.address_or_none()?);
        Ok(true)
    }

    fn address_or_none(&mut self) -> Result<Option<String>, Error> {
        self.or_none(|parser| {
            parser.expect("AT")?;
            parser.string()
        })
    }

    fn node_id(&mut self) -> Result<NodeId, Error> {
        let id = self.string()?.parse();
        id.map_err(|_| self.invalid("invalid node id: it must be 32 hexadecimal digits"))
    }

    /// Parses a list of member roles, or `NONE`.
    fn roles(&mut self) -> Result<Roles, Error> {
        let mut roles = Roles::NONE;
        self.or_none(|parser| {
            parser.list(|parser| {
                match parser.role(&["serving", "writable", "coordinating"])? {
                    "serving" => roles.serving = true,
                    "writable" => roles.writable = true,
                    _ => roles.coordinating = true,
                }
                Ok(())
            })
        })?;
        Ok(roles)
    }
}
