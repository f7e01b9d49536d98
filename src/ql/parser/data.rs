//! Parses statements that read or append messages, or that reset a reader's committed offsets.

use super::super::ast::{CopyGroups, Filter, PointInTime, Read, ReadStart, ResetGroup, ResetTarget, Statement};
use super::super::error::{Error, ErrorKind};
use super::super::value::{Object, Value};
use super::budget::{ScriptSize, VALUES_PER_OBJECT};
use super::literal::{MAX_INT, whole_number, wrong};
use super::{MAX_WAIT, Parser};
use crate::MessagePosition;
use std::time::Duration;

impl Parser<'_> {
    pub(super) fn create(&mut self) -> Result<Statement, Error> {
        self.refuse_object("CREATE appends a message", "DEFINE")?;
        let topic = self.topic()?;
        if self.eat_mark(':')? {
            return Err(ErrorKind::TopicIsAppendOnly(topic.plain()).at(self.last));
        }
        self.expect_mark('=')?;
        let messages = vec![self.fields()?];
        Ok(Statement::Append { topic, messages })
    }

    pub(super) fn insert(&mut self) -> Result<Statement, Error> {
        self.expect("INTO")?;
        let topic = self.topic()?;
        self.expect_mark('(')?;
        let mut seen = std::collections::BTreeSet::new();
        let names = self.list(|parser| {
            let name = parser.field()?;
            if seen.insert(name.clone()) {
                Ok(name)
            } else {
                Err(ErrorKind::DuplicateField(name).at(parser.last))
            }
        })?;
        self.expect_mark(')')?;
        self.expect("VALUES")?;
        // Count the field names towards the script's size limits once for each row, because each row becomes a message
        // with its own copy of them.
        let mut message = ScriptSize::values(VALUES_PER_OBJECT);
        names.iter().for_each(|name| message.add(ScriptSize::copy(name)));
        let messages = self.list(|parser| {
            parser.expect_mark('(')?;
            parser.grow(message, parser.last)?;
            let row = parser.list(|parser| parser.value(0))?;
            if row.len() != names.len() {
                let message = format!("the row has {} values for {} fields", row.len(), names.len());
                return Err(parser.invalid(message));
            }
            parser.expect_mark(')')?;
            Ok(names.iter().cloned().zip(row).collect::<Object>())
        })?;
        Ok(Statement::Append { topic, messages })
    }

    /// Parses UPDATE, UPSERT and DELETE. Always returns an error, because topics are append-only.
    pub(super) fn change(&mut self) -> Result<Statement, Error> {
        self.eat("FROM")?;
        let topic = self.topic()?;
        Err(ErrorKind::TopicIsAppendOnly(topic.plain()).at(self.last))
    }

    pub(super) fn read(&mut self) -> Result<Statement, Error> {
        self.expect("FROM")?;
        let mut read = Read {
            topic: self.topic()?,
            partition: None,
            consumer: None,
            start: None,
            until: None,
            topic_id: None,
            last: None,
            filter: None,
            wait: None,
            limit: None,
        };
        while self.clause(&mut read.partition, "PARTITION", Self::partition)?
            || self.clause(&mut read.consumer, "FOR CONSUMER", Self::reader)?
            || (self.eat("AFTER")? && self.once(&mut read.start, "AFTER or SINCE", Self::after)?)
            || (self.eat("SINCE")?
                && self.once(&mut read.start, "AFTER or SINCE", |parser| {
                    parser.point_in_time().map(ReadStart::Since)
                })?)
            || self.clause(&mut read.until, "UNTIL", Self::until)?
            || self.clause(&mut read.topic_id, "TOPIC ID", |parser| parser.count(0, MAX_INT))?
            || self.clause(&mut read.last, "LAST", |parser| parser.count(0, MAX_INT))?
            || self.clause(&mut read.filter, "WHERE", Self::filter)?
            || self.clause(&mut read.wait, "WAIT", Self::wait)?
            || self.clause(&mut read.limit, "LIMIT", |parser| parser.count(0, MAX_INT))?
        {}
        if self.eat("FOLLOW")? {
            let message = "only the shell supports FOLLOW; elsewhere, repeat READ with WAIT 10s and with the field \
                           `next` of the last response as AFTER [..]";
            return Err(self.invalid(message));
        }
        if read.until.is_some() && (read.consumer.is_some() || read.wait.is_some()) {
            return Err(self.invalid("UNTIL reads a fixed range of positions: leave out FOR CONSUMER and WAIT"));
        }
        Ok(Statement::Read(read))
    }

    pub(super) fn partition(&mut self) -> Result<u32, Error> {
        self.count(0, i32::MAX as u64)
    }

    /// Parses the argument of `AFTER`: one message position, or an array with a position for each partition.
    fn after(&mut self) -> Result<ReadStart, Error> {
        match self.spanned()? {
            (Value::Array(items), span) => {
                let positions = items
                    .into_iter()
                    .map(|item| whole_number(&(item, span), 0, MAX_INT).map(MessagePosition));
                positions.collect::<Result<_, _>>().map(ReadStart::AfterEach)
            }
            found => whole_number(&found, 0, MAX_INT)
                .map(MessagePosition)
                .map(ReadStart::After),
        }
    }

    /// Parses the argument of `UNTIL`: an array with a position for each partition.
    fn until(&mut self) -> Result<Vec<MessagePosition>, Error> {
        match self.after()? {
            ReadStart::AfterEach(positions) => Ok(positions),
            _ => Err(self.invalid("UNTIL takes a list with one position for each partition, such as [120, 88]")),
        }
    }

    /// Parses a datetime, or a duration that counts back from now.
    pub(super) fn point_in_time(&mut self) -> Result<PointInTime, Error> {
        match self.spanned()? {
            (Value::Datetime(instant), _) => Ok(PointInTime::At(instant)),
            (Value::Duration(duration), _) => Ok(PointInTime::Ago(duration)),
            other => Err(wrong("a datetime or a duration", &other)),
        }
    }

    /// Parses the conditions of a `WHERE` clause, which are joined by `AND`.
    fn filter(&mut self) -> Result<Filter, Error> {
        let mut filter = Filter::default();
        loop {
            match self.one_of(&["key", "value"])? {
                "key" => {
                    self.expect_mark('=')?;
                    self.once(&mut filter.key, "key =", |parser| parser.value(0))?;
                }
                _ => {
                    self.expect("CONTAINS")?;
                    self.once(&mut filter.contains, "value CONTAINS", Self::string)?;
                }
            }
            if !self.eat("AND")? {
                return Ok(filter);
            }
        }
    }

    pub(super) fn wait(&mut self) -> Result<Duration, Error> {
        match self.duration()? {
            duration if duration <= MAX_WAIT => Ok(duration),
            _ => Err(self.invalid("WAIT may be at most 30s")),
        }
    }

    /// Parses the `TO` clause of RESET GROUP and TRIM TOPIC.
    pub(super) fn target(&mut self) -> Result<ResetTarget, Error> {
        if !self.eat("TO")? {
            return Err(self.unexpected("TO and a target, such as TO LATEST"));
        }
        Ok(
            match self.one_of(&["EARLIEST", "LATEST", "TIME", "TIMESTAMP", "POSITION"])? {
                "EARLIEST" => ResetTarget::Earliest,
                "LATEST" => ResetTarget::Latest,
                "TIMESTAMP" => ResetTarget::Timestamp(self.point_in_time()?),
                "TIME" => ResetTarget::Time(self.point_in_time()?),
                _ => ResetTarget::Position(MessagePosition(self.count(0, MAX_INT)?)),
            },
        )
    }

    pub(super) fn reset(&mut self) -> Result<Statement, Error> {
        let is_new = self.eat("NEW")?;
        self.expect("GROUP")?;
        let group = self.string()?;
        self.expect("ON")?;
        let topic = self.topic()?;
        let mut partition = None;
        self.clause(&mut partition, "PARTITION", Self::partition)?;
        let to = self.target()?;
        Ok(Statement::Reset(ResetGroup {
            is_new,
            group,
            topic,
            partition,
            to,
            preview: self.eat("PREVIEW")?,
        }))
    }

    pub(super) fn copy_groups(&mut self) -> Result<Statement, Error> {
        self.expect("GROUP")?;
        let mut count = 0;
        let pairs = self.list(|parser| {
            let from = parser.string()?;
            count += 1;
            if count > CopyGroups::MAX_PAIRS {
                let most = CopyGroups::MAX_PAIRS;
                return Err(parser.invalid(format!(
                    "COPY GROUP takes at most {most} groups; use several statements"
                )));
            }
            parser.expect("TO")?;
            Ok((from, parser.string()?))
        })?;
        let replace = self.eat("REPLACE")?;
        Ok(Statement::Copy(CopyGroups { pairs, replace }))
    }

    /// Parses the name of a reader, which must not be empty.
    pub(super) fn reader(&mut self) -> Result<String, Error> {
        match self.string()? {
            name if name.is_empty() => Err(self.invalid("a reader's name cannot be empty")),
            name => Ok(name),
        }
    }
}
