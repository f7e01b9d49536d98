//! Parses PRODUCE, READ OFFSETS, READ BATCHES and COMMIT GROUP.

use super::Parser;
use super::literal::{MAX_INT, whole_number, wrong};
use crate::ast::{Consume, ConsumeStep, OffsetMove, Produce, ProducedRecord, ProducedRecords, Statement};
use crate::error::{Error, ErrorKind, Span};
use crate::value::Value;
use bytes::Bytes;
use std::collections::BTreeSet;
use uuid::Uuid;

impl Parser<'_> {
    pub(super) fn produce(&mut self) -> Result<Statement, Error> {
        self.expect("INTO")?;
        let topic = self.topic()?;
        let records = if self.eat("NEW")? {
            self.expect("PRODUCER")?;
            ProducedRecords::NewProducer
        } else if let Some(topic_id) = self.topic_id()? {
            self.expect("BATCHES")?;
            let batches = self.rows("[partition, batch]", |[index, bytes], span| {
                Ok((partition(index, span)?, batch(bytes, span)?))
            })?;
            ProducedRecords::Idempotent { topic_id, batches }
        } else if self.eat("BATCHES")? {
            ProducedRecords::Batches(self.rows("[partition, batch]", |[index, bytes], span| {
                Ok((optional(index, span, partition)?, batch(bytes, span)?))
            })?)
        } else {
            match self.spanned()? {
                (Value::Array(items), span) => {
                    let records = items.into_iter().map(|item| record(item, span));
                    ProducedRecords::Many(records.collect::<Result<_, _>>()?)
                }
                (one, span) => ProducedRecords::One(record(one, span)?),
            }
        };
        Ok(Statement::Produce(Produce { topic, records }))
    }

    pub(super) fn read_offsets(&mut self) -> Result<Statement, Error> {
        self.consume("FROM", |parser| {
            let mut partition = None;
            let mut group = None;
            let mut since = None;
            while parser.clause(&mut partition, "PARTITION", Self::partition)?
                || parser.clause(&mut group, "FOR GROUP", Self::reader)?
                || parser.clause(&mut since, "SINCE", Self::point_in_time)?
            {}
            Ok(ConsumeStep::Offsets {
                partition,
                group,
                since,
            })
        })
    }

    pub(super) fn read_batches(&mut self) -> Result<Statement, Error> {
        self.consume("FROM", |parser| {
            parser.expect("OFFSETS")?;
            let offsets = parser.rows("[partition, offset]", |[index, first], span| {
                Ok((partition(index, span)?, offset(first, span)?))
            })?;
            parser.check_distinct(offsets.iter().map(|(index, _)| *index))?;
            let mut max_bytes = None;
            let mut wait = None;
            while parser.clause(&mut max_bytes, "MAX BYTES", |parser| parser.count(1, MAX_INT))?
                || parser.clause(&mut wait, "WAIT", Self::wait)?
            {}
            Ok(ConsumeStep::Batches {
                offsets,
                max_bytes,
                wait,
            })
        })
    }

    pub(super) fn commit_group(&mut self) -> Result<Statement, Error> {
        let group = self.reader()?;
        self.consume("ON", |parser| {
            parser.expect("OFFSETS")?;
            let moves = parser.rows("[partition, old offset, new offset]", |[index, from, to], span| {
                Ok(OffsetMove {
                    partition: partition(index, span)?,
                    from: optional(from, span, offset)?,
                    to: offset(to, span)?,
                })
            })?;
            parser.check_distinct(moves.iter().map(|one| one.partition))?;
            Ok(ConsumeStep::Commit { group, moves })
        })
    }

    /// Parses `keyword`, a topic with its optional id, and then the rest of the statement with `step`.
    fn consume(
        &mut self,
        keyword: &'static str,
        step: impl FnOnce(&mut Self) -> Result<ConsumeStep, Error>,
    ) -> Result<Statement, Error> {
        self.expect(keyword)?;
        let topic = self.topic()?;
        let id = self.topic_id()?;
        let step = step(self)?;
        Ok(Statement::Consume(Consume { topic, id, step }))
    }

    /// Parses the optional clause `ID`.
    fn topic_id(&mut self) -> Result<Option<Uuid>, Error> {
        let mut id = None;
        self.clause(&mut id, "ID", |parser| match parser.spanned()? {
            (Value::Uuid(id), _) => Ok(id),
            other => Err(wrong("a uuid", &other)),
        })?;
        Ok(id)
    }

    /// Parses an array of arrays with `N` items each. `shape` names the items in an error.
    fn rows<const N: usize, T>(
        &mut self,
        shape: &str,
        convert: impl Fn([Value; N], Span) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let (rows, span) = self.spanned()?;
        let invalid = || ErrorKind::InvalidValue(format!("expected [{shape}, ..]")).at(span);
        let items = |value| match value {
            Value::Array(items) => Ok(items),
            _ => Err(invalid()),
        };
        let row = |row| convert(items(row)?.try_into().map_err(|_| invalid())?, span);
        items(rows)?.into_iter().map(row).collect()
    }

    fn check_distinct(&self, mut partitions: impl Iterator<Item = u32>) -> Result<(), Error> {
        let mut seen = BTreeSet::new();
        match partitions.find(|index| !seen.insert(*index)) {
            Some(index) => Err(self.invalid(format!("the partition {index} is given twice"))),
            None => Ok(()),
        }
    }
}

fn partition(value: Value, span: Span) -> Result<u32, Error> {
    whole_number(&(value, span), 0, i32::MAX as u64)
}

fn batch(value: Value, span: Span) -> Result<Bytes, Error> {
    match value {
        Value::Bytes(batch) => Ok(batch),
        other => Err(wrong("the bytes of a batch", &(other, span))),
    }
}

fn offset(value: Value, span: Span) -> Result<i64, Error> {
    whole_number(&(value, span), 0, MAX_INT)
}

fn optional<T>(value: Value, span: Span, convert: fn(Value, Span) -> Result<T, Error>) -> Result<Option<T>, Error> {
    (value != Value::None).then(|| convert(value, span)).transpose()
}

fn record(literal: Value, span: Span) -> Result<ProducedRecord, Error> {
    let Value::Object(mut fields) = literal else {
        return Err(wrong("an object", &(literal, span)));
    };
    let mut take = |name: &str| fields.remove(name).unwrap_or_default();
    let record = ProducedRecord {
        key: take("key"),
        value: take("value"),
        headers: match take("headers") {
            Value::None => Vec::new(),
            Value::Object(headers) => headers.into_iter().collect(),
            Value::Array(items) => items
                .into_iter()
                .map(|item| header(item, span))
                .collect::<Result<_, _>>()?,
            other => return Err(wrong("an object or an array of headers", &(other, span))),
        },
        timestamp: match take("timestamp") {
            Value::None => None,
            Value::Null => Some(-1),
            Value::Int(millis) => Some(millis),
            Value::Datetime(instant) => Some(instant.as_millisecond()),
            other => return Err(wrong("a datetime, or milliseconds since 1970", &(other, span))),
        },
        partition: optional(take("partition"), span, partition)?,
    };
    if let Some(name) = fields.keys().next() {
        let message = format!("a record has the fields key, value, headers, timestamp and partition, but not {name}");
        return Err(ErrorKind::InvalidValue(message).at(span));
    }
    Ok(record)
}

fn header(literal: Value, span: Span) -> Result<(String, Value), Error> {
    if let Value::Object(mut fields) = literal
        && let Some(Value::String(key)) = fields.remove("key")
        && fields.keys().all(|name| name == "value")
    {
        return Ok((key, fields.remove("value").unwrap_or_default()));
    }
    let message = "a header in an array has the form { key: 'name', value: .. }";
    Err(ErrorKind::InvalidValue(message.to_owned()).at(span))
}
