//! Parses the statements about message groups.

use super::Parser;
use super::literal::MAX_INT;
use crate::MessagePosition;
use crate::ast::{QueueAction, QueueClauses, QueueStatement};
use crate::error::Error;
use broker::queues::MAX_RECORDS;

impl Parser<'_> {
    fn named_queue(&mut self) -> Result<QueueStatement, Error> {
        let group = self.reader()?;
        self.expect("ON")?;
        self.queue_on_topic(group)
    }

    /// Parses what follows `GROUP 'name' ON`. The result has the action `Drop`.
    pub(super) fn queue_on_topic(&mut self, group: String) -> Result<QueueStatement, Error> {
        self.expect("TOPIC")?;
        Ok(QueueStatement {
            group,
            topic: self.topic()?,
            topic_id: None,
            partition: None,
            action: QueueAction::Drop,
        })
    }

    fn queue_clauses(&mut self) -> Result<QueueClauses, Error> {
        let mut clauses = QueueClauses::default();
        let deadline = |parser: &mut Self| parser.or_none(|parser| parser.positive_ms("ACK DEADLINE"));
        let deliveries = |parser: &mut Self| parser.or_none(|parser| parser.count(1, i32::MAX as u64));
        let in_flight = |parser: &mut Self| parser.or_none(|parser| parser.count(1, MAX_RECORDS as u64));
        let dead_letters = |parser: &mut Self| parser.or_none(Self::topic);
        while self.clause(&mut clauses.deadline_ms, "ACK DEADLINE", deadline)?
            || self.clause(&mut clauses.deliveries, "DELIVERIES", deliveries)?
            || self.clause(&mut clauses.in_flight, "IN FLIGHT", in_flight)?
            || self.clause(&mut clauses.dead_letters, "DEAD LETTER TO", dead_letters)?
        {}
        Ok(clauses)
    }

    pub(super) fn define_group(&mut self) -> Result<QueueStatement, Error> {
        let named = self.named_queue()?;
        let clauses = self.queue_clauses()?;
        if clauses.deadline_ms.is_none() {
            return Err(self.unexpected("ACK DEADLINE"));
        }
        let action = QueueAction::Define(clauses);
        Ok(QueueStatement { action, ..named })
    }

    pub(super) fn alter_group(&mut self) -> Result<QueueStatement, Error> {
        let mut statement = self.named_queue()?;
        let clauses = self.queue_clauses()?;
        if clauses != QueueClauses::default() {
            statement.action = QueueAction::Alter(clauses);
            return Ok(statement);
        }
        self.clause(&mut statement.partition, "PARTITION", Self::partition)?;
        self.expect("START")?;
        self.expect("AT")?;
        statement.action = QueueAction::StartAt(self.position()?);
        Ok(statement)
    }

    pub(super) fn ack(&mut self) -> Result<QueueStatement, Error> {
        self.acknowledgement(|_, positions| Ok(QueueAction::Ack(positions)))
    }

    pub(super) fn nack(&mut self) -> Result<QueueStatement, Error> {
        self.acknowledgement(|parser, positions| {
            let mut delay_ms = None;
            parser.clause(&mut delay_ms, "DELAY", Self::ms)?;
            Ok(QueueAction::Nack { positions, delay_ms })
        })
    }

    /// Parses ACK or NACK up to and including the message positions. `rest` parses the clauses that follow them.
    fn acknowledgement(
        &mut self,
        rest: fn(&mut Self, Vec<MessagePosition>) -> Result<QueueAction, Error>,
    ) -> Result<QueueStatement, Error> {
        let topic = self.topic()?;
        let mut partition = None;
        let mut group = None;
        let mut topic_id = None;
        while self.clause(&mut partition, "PARTITION", Self::partition)?
            || self.clause(&mut group, "FOR CONSUMER", Self::reader)?
            || self.clause(&mut topic_id, "TOPIC ID", |parser| parser.count(0, MAX_INT))?
        {}
        let group = group.ok_or_else(|| self.unexpected("FOR CONSUMER"))?;
        self.expect("AT")?;
        let positions = self.list(Self::position)?;
        if positions.len() > MAX_RECORDS {
            return Err(self.invalid(format!("a statement may have at most {MAX_RECORDS} positions")));
        }
        Ok(QueueStatement {
            group,
            topic,
            topic_id,
            partition,
            action: rest(self, positions)?,
        })
    }

    fn position(&mut self) -> Result<MessagePosition, Error> {
        self.count(1, MAX_INT).map(MessagePosition)
    }
}
