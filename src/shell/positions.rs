//! Where a read has ended. A response in TessariQL has only the positions of its messages, so the shell also asks for
//! the ends of the partitions before the read.

use super::StoreError;
use super::response::{self, malformed};
use ql::ast::{Consume, ConsumeStep, Read, TopicName};
use ql::exec::DEFAULT_LIMIT;
use ql::{MessagePosition, Value};
use std::collections::BTreeMap;
use uuid::Uuid;

/// The result of READ OFFSETS.
pub(super) struct TopicEnds {
    pub(super) id: Uuid,
    /// The last position of each partition that was requested.
    pub(super) ends: BTreeMap<u32, u64>,
}

impl TopicEnds {
    /// The statement that returns the ends. With `id`, it fails if another topic has taken the name.
    pub(super) fn statement(topic: &TopicName, partition: Option<u32>, id: Option<Uuid>) -> String {
        let step = ConsumeStep::Offsets {
            partition,
            group: None,
            since: None,
        };
        let topic = topic.clone();
        Consume { topic, id, step }.to_string()
    }

    pub(super) fn parse(response: &str) -> Result<Self, StoreError> {
        let value = response::value(response);
        let &Value::Uuid(id) = value.field("id") else {
            return Err(malformed());
        };
        let end = |row| Ok((number(row, "partition")?, number(row, "end")?));
        let ends = value.field("each").items().iter().map(end);
        let ends = ends.collect::<Result<_, StoreError>>()?;
        Ok(Self { id, ends })
    }
}

/// The whole number in a field of a result.
pub(super) fn number<T: TryFrom<i64>>(row: &Value, name: &str) -> Result<T, StoreError> {
    match row.field(name) {
        &Value::Int(number) => number.try_into().map_err(|_| malformed()),
        _ => Err(malformed()),
    }
}

/// The positions by partition as a list for AFTER.
pub(super) fn list(positions: &BTreeMap<u32, u64>) -> Vec<MessagePosition> {
    let count = positions.last_key_value().map_or(0, |(index, _)| index + 1);
    let position = |index| MessagePosition(positions.get(&index).copied().unwrap_or(0));
    (0..count).map(position).collect()
}

/// The messages that were written out for one read.
#[derive(Default)]
pub(super) struct Printed {
    /// The highest position in each partition. A result of a single partition does not name it.
    positions: BTreeMap<Option<u32>, u64>,
    count: u64,
    /// Whether a note has said that the read is unfinished.
    is_partial: bool,
}

impl Printed {
    pub(super) fn add(&mut self, line: &str) {
        self.is_partial |= line.starts_with(response::UNFINISHED);
        // Other workers may hold the messages before those that a queue delivers.
        let is_job = |fields: &str| {
            fields
                .split("position: ")
                .next()
                .is_some_and(|head| head.contains("deliveries: "))
        };
        if let Some((partition, position, _)) = response::split_message(line).filter(|(.., fields)| !is_job(fields)) {
            let highest = self.positions.entry(partition).or_default();
            *highest = position.max(*highest);
            self.count += 1;
        }
    }

    /// The position in each partition at which `read` has ended. `before` has the ends from before the read.
    pub(super) fn next(self, read: &Read, before: &TopicEnds) -> Vec<MessagePosition> {
        let is_cut = self.is_partial || self.count >= read.limit.unwrap_or(DEFAULT_LIMIT);
        let mut next = BTreeMap::new();
        // A queue may hold back messages, although its read is below the limit.
        if read.consumer.is_none() && (read.last.is_some() || !is_cut) {
            next.clone_from(&before.ends);
        }
        if let Some(until) = &read.until {
            for (index, end) in &mut next {
                *end = until.get(*index as usize).map_or(0, |until| until.0.min(*end));
            }
        }
        for (partition, position) in self.positions {
            let end = next.entry(partition.or(read.partition).unwrap_or(0)).or_default();
            *end = position.max(*end);
        }
        list(&next)
    }
}
