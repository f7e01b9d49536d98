//! Parses statements about users and grants.

use super::super::ast::{Administration, AlterUserClause, Credential, Grant, SecretText};
use super::super::error::{Error, ErrorKind};
use super::Parser;
use crate::ast::{GrantTarget, TopicName};
use crate::lexer::Token;
use cluster::catalog::{ObjectKind, Operation, Role, ScopeName};
use std::collections::BTreeSet;

const OPERATIONS: [&str; 10] = [
    "READ",
    "WRITE",
    "CREATE",
    "DELETE",
    "ALTER",
    "DESCRIBE",
    "DESCRIBE_CONFIGS",
    "ALTER_CONFIGS",
    "IDEMPOTENT_WRITE",
    "ALL",
];

impl Parser<'_> {
    pub(super) fn define_user(&mut self) -> Result<Administration, Error> {
        let if_not_exists = self.if_not_exists()?;
        let name = self.name(ObjectKind::User)?;
        let scope = self.scope()?;
        self.expect("ROLE")?;
        let role = self.user_role()?;
        let credential = if self.eat("PASSHASH")? {
            Some(Credential::Hash(SecretText::new(self.string()?)))
        } else {
            self.eat("PASSWORD")?.then(|| self.credential()).transpose()?
        };
        let mut subject = None;
        self.clause(&mut subject, "SUBJECT", |parser| parser.or_none(Self::string))?;
        if credential.is_none() && subject.is_none() && !self.is_in_setup {
            return Err(self.unexpected("PASSWORD or PASSHASH or SUBJECT"));
        }
        Ok(Administration::DefineUser {
            if_not_exists,
            name,
            scope,
            role,
            credential,
            subject,
        })
    }

    /// Parses what follows `PASSWORD` in DEFINE USER.
    fn credential(&mut self) -> Result<Credential, Error> {
        if let Token::Parameter(name) = self.peek()?.0
            && self.is_in_setup
            && !self.parameters.contains_key(name)
        {
            self.next()?;
            return Ok(Credential::Unbound(name.to_owned()));
        }
        let password = self.or_none(Self::password)?;
        Ok(password.map_or(Credential::NoPassword, Credential::Password))
    }

    fn scope(&mut self) -> Result<ScopeName, Error> {
        if !self.eat("ON")? {
            return Ok(ScopeName::Store);
        }
        if self.eat("NAMESPACE")? {
            return self.name(ObjectKind::Namespace).map(ScopeName::Namespace);
        }
        self.eat("DATABASE")?;
        self.database_scope()
    }

    /// Parses `namespace.database`.
    pub(super) fn database_scope(&mut self) -> Result<ScopeName, Error> {
        let namespace = self.name(ObjectKind::Namespace)?;
        self.expect_mark('.')?;
        let name = self.name(ObjectKind::Database)?;
        Ok(ScopeName::Database { namespace, name })
    }

    fn user_role(&mut self) -> Result<Role, Error> {
        Ok(match self.role(&["none", "viewer", "editor", "owner"])? {
            "none" => Role::None,
            "viewer" => Role::Viewer,
            "editor" => Role::Editor,
            _ => Role::Owner,
        })
    }

    /// Parses a password. The error does not show the actual token, which may be a password without quotes.
    fn password(&mut self) -> Result<SecretText, Error> {
        let span = self.peek()?.1;
        match self.string() {
            Ok(password) if password.is_empty() => Err(ErrorKind::PasswordEmpty.at(self.last)),
            Ok(password) => Ok(SecretText::new(password)),
            Err(_) => Err(ErrorKind::UnexpectedToken {
                expected: "a password in quotes".to_owned(),
                found: "something else".to_owned(),
            }
            .at(span)),
        }
    }

    pub(super) fn alter_user(&mut self) -> Result<Administration, Error> {
        let name = self.name(ObjectKind::User)?;
        let change = match self.one_of(&["SET", "DISCARD"])? {
            "DISCARD" => {
                self.expect("OLD")?;
                self.expect("PASSWORD")?;
                AlterUserClause::DiscardOldPassword
            }
            _ => match self.one_of(&["ROLE", "PASSWORD", "SUBJECT"])? {
                "ROLE" => AlterUserClause::Role(self.user_role()?),
                "PASSWORD" if self.eat("NONE")? => AlterUserClause::RemovePassword,
                "PASSWORD" => self.new_password()?,
                _ if self.eat("NONE")? => AlterUserClause::Subject(None),
                _ => AlterUserClause::Subject(Some(self.string()?)),
            },
        };
        Ok(Administration::AlterUser { name, change })
    }

    fn new_password(&mut self) -> Result<AlterUserClause, Error> {
        let password = self.password()?;
        if !self.eat("RETAIN")? {
            return Ok(AlterUserClause::Password(password));
        }
        self.expect("CURRENT")?;
        self.expect("PASSWORD")?;
        Ok(AlterUserClause::AddPassword(password))
    }

    /// Parses GRANT or REVOKE. `link` is the keyword before the user's name: `TO` or `FROM`.
    pub(super) fn grant(&mut self, link: &'static str) -> Result<Grant, Error> {
        let mut operations = BTreeSet::new();
        self.list(|parser| {
            operations.extend(parser.one_of(&OPERATIONS)?.parse::<Operation>());
            Ok(())
        })?;
        self.expect("ON")?;
        let on = self.grant_target(link)?;
        self.expect(link)?;
        let user = self.name(ObjectKind::User)?;
        Ok(Grant { operations, on, user })
    }

    fn grant_target(&mut self, link: &str) -> Result<GrantTarget, Error> {
        if self.eat("STORE")? {
            return Ok(GrantTarget::Store);
        }
        // Parse the next word as a topic name, even if it is GROUP or PREFIX. These words are not reserved: in
        // `ON group TO ada`, `group` is a topic.
        let topic = self.topic()?;
        let is_last = matches!(self.peek()?.0, Token::Word(word) if word.eq_ignore_ascii_case(link));
        let is_keyword = |keyword| !is_last && topic.plain().eq_ignore_ascii_case(keyword);
        if is_keyword("GROUP") {
            let target = if self.eat("PREFIX")? {
                GrantTarget::GroupPrefix
            } else {
                GrantTarget::Group
            };
            self.string().map(target)
        } else if is_keyword("PREFIX") {
            self.topic_prefix()
        } else {
            Ok(GrantTarget::Topic(topic))
        }
    }

    fn topic_prefix(&mut self) -> Result<GrantTarget, Error> {
        let name = self.string()?;
        let mut database = None;
        if self.eat("IN")? {
            if self.eat("STORE")? {
                return Ok(GrantTarget::FullPrefix(name));
            }
            let namespace = self.name(ObjectKind::Namespace)?;
            self.expect_mark('.')?;
            database = Some((namespace, self.name(ObjectKind::Database)?));
        }
        Ok(GrantTarget::TopicPrefix(TopicName { database, name }))
    }
}
