//! Parses the statements that delete messages, groups and committed offsets.

use super::Parser;
use crate::ast::{Statement, TrimTopic};
use crate::error::Error;

impl Parser<'_> {
    pub(super) fn trim(&mut self) -> Result<Statement, Error> {
        self.expect("TOPIC")?;
        let topic = self.topic()?;
        let mut partition = None;
        self.clause(&mut partition, "PARTITION", Self::partition)?;
        Ok(Statement::Trim(TrimTopic {
            topic,
            partition,
            to: self.target()?,
            preview: self.eat("PREVIEW")?,
        }))
    }

    /// Parses DROP GROUP, which means a message group if it names a topic, and otherwise a Kafka group.
    pub(super) fn drop_group(&mut self) -> Result<Statement, Error> {
        let group = self.reader()?;
        if self.eat("ON")? {
            return self.queue_on_topic(group).map(Statement::Queue);
        }
        Ok(Statement::DropGroup(group))
    }

    pub(super) fn drop_offsets(&mut self) -> Result<Statement, Error> {
        self.expect("FOR")?;
        self.expect("GROUP")?;
        let group = self.reader()?;
        self.expect("ON")?;
        let topic = self.topic()?;
        Ok(Statement::DropOffsets { group, topic })
    }

    /// Parses DELETE. Always returns an error, which names the statement to use.
    pub(super) fn delete(&mut self) -> Result<Statement, Error> {
        self.refuse_object("DELETE is not supported", "DROP")?;
        self.change().map_err(|error| Error {
            suggestion: Some("TRIM TOPIC".to_owned()),
            ..error
        })
    }
}
