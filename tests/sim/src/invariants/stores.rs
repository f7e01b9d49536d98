//! A store that is restored from any state of the bucket agrees with what was acknowledged to clients, or its report
//! names the offsets that it lacks. A restored pipeline skips no record.

use super::ledger::{Ledger, Register};
use super::restores::{NAME, NotedRestorePoint, Restored, is_named, sequence};
use super::{Checked, Invariants, check};
use crate::bucket::SimulatedBucket;
use crate::node::Node;
use crate::workload::pipeline::{INPUT, OUTPUT, PROGRESS};
use crate::workload::{DROPPED, migration};
use broker::CommittedOffset;
use cluster::catalog::{Restore, RestoreState, Scope, Topic};
use partition_log::PartitionLog;
use std::sync::Arc;
use storage::ids::PartitionId;

/// Name of the invariant that a restore point has the output for each commit and deletion of a pipeline.
pub const PIPELINE: &str = "pipeline";

/// A snapshot of the bucket, from which a new store is restored at the end of the simulation.
pub struct Drill {
    pub bucket: SimulatedBucket,
    /// When the snapshot was taken.
    pub taken: u64,
    /// A restore point that was confirmed before the snapshot of the bucket was taken.
    pub point: NotedRestorePoint,
    /// Whether the drill restores exactly `point`. Otherwise it restores the newest restore point.
    pub is_exact: bool,
    /// Topics that must be saved up to a later time than `point`, each with that time.
    pub progress: Vec<(&'static str, u64)>,
    /// What the members' clocks showed when the simulation began. `None` if one of them may be wrong.
    pub epoch_ms: Option<i64>,
}

/// The only node of a store whose restore has ended.
pub struct RestoredStore {
    pub drill: Drill,
    pub node: Node,
    pub restore: Arc<Restore>,
}

impl RestoredStore {
    /// `topic` and `table`: the plain and the compacted topic of the saved store.
    pub fn check(&self, invariants: &mut Invariants, topic: &Topic, table: &Topic) -> Checked {
        self.check_response()?;
        self.check_pipeline()?;
        self.check_migrated_group()?;
        for register in invariants.ledger.registers() {
            // The retention tells whether this topic must exist.
            let is_dropped = register.topic() == Some(DROPPED) && self.topic(DROPPED).is_none();
            if !is_dropped || register == Register::Retention(DROPPED) {
                self.check_register(&invariants.ledger, register)?;
            }
        }
        self.check_topics(invariants, topic, table)
    }

    fn check_response(&self) -> Checked {
        let Self { drill, restore, .. } = self;
        let has_restore_point = if drill.is_exact {
            restore.spec.point_ms == drill.point.time_ms && restore.spec.partial_ms.is_none()
        } else {
            restore.spec.point_ms >= drill.point.time_ms
        };
        let may_lack = restore.spec.partial_ms.is_some() || restore.spec.skips_damaged;
        let holds =
            restore.state == RestoreState::Done && has_restore_point && (may_lack || restore.report.lacks.is_empty());
        check(NAME, holds, || {
            format!("after the point {}, a store gets {restore:?}", drill.point.time_ms)
        })
    }

    fn check_pipeline(&self) -> Checked {
        let [start, committed, end] =
            [Register::Start(INPUT), PROGRESS, Register::End(OUTPUT)].map(|register| self.read(register));
        let holds = match self.restore.spec.partial_ms {
            None => start <= committed && committed <= end,
            Some(_) => (end..start.max(committed)).all(|offset| self.names(OUTPUT, offset)),
        };
        check(PIPELINE, holds, || {
            format!("the input starts at {start}, its group is at {committed}, and the output ends at {end}")
        })
    }

    fn check_migrated_group(&self) -> Checked {
        let Some(topic) = self.topic(migration::TOPIC) else {
            return Ok(());
        };
        let differences = &self.restore.report.differences;
        let is_named = differences.iter().any(|line| line.contains(&topic.full_name()));
        let holds = is_named || self.committed(migration::TOPIC, &topic.name, 0).is_some();
        check(migration::NAME, holds, || {
            format!("the moved topic is restored without its group, and the response says {differences:?}")
        })
    }

    fn check_register(&self, ledger: &Ledger, register: Register) -> Checked {
        let Self { drill, restore, .. } = self;
        let progress = drill
            .progress
            .iter()
            .filter(|(topic, _)| register.topic() == Some(*topic));
        let from = progress
            .map(|(_, time)| *time)
            .fold(self.time_of(restore.spec.point_ms), u64::max);
        let to = if drill.is_exact {
            drill.point.confirmed
        } else {
            drill.taken
        };
        let mut values = ledger.values(register, from..=to);
        // A restore lowers a committed offset to the end of its partition if the offset lies beyond that end.
        let limit = match register {
            Register::CommittedOffset { topic, .. } => self.end(topic, 0),
            Register::QueueStart(topic) => self.end(topic, 1),
            _ => i64::MAX,
        };
        values.iter_mut().for_each(|value| *value = limit.min(*value));
        if let Register::End(topic) = register {
            // If a deletion has passed all saved records, the log ends at its start, which may be within a batch.
            let start = self.read(Register::Start(topic));
            values.push(start.max(values[0]));
        }
        let found = self.read(register);
        check(NAME, values.contains(&found), || {
            format!("{register:?} is restored as {found}, but was {values:?} from {from} to {to}")
        })?;
        let Register::End(topic) = register else { return Ok(()) };
        // Unless the clocks are correct, the time of a partial restore point is unknown.
        let last = restore.spec.partial_ms.map_or(from, |time_ms| self.time_of(time_ms));
        let end = ledger.values(register, last..=last)[0];
        sequence(topic, self.log(topic, 0).as_deref(), end, &restore.report.lacks)
    }

    fn check_topics(&self, invariants: &mut Invariants, topic: &Topic, table: &Topic) -> Checked {
        let Some((topic, table)) = self.topic(&topic.name).zip(self.topic(&table.name)) else {
            return check(NAME, false, || "a restored store lacks a topic".to_owned());
        };
        let before = self.drill.point.before.clone();
        let partitions = before.offsets.len() as u32;
        let committed = |group| self.committed(&format!("group{group}"), &topic.name, group % partitions);
        let restored = Restored {
            committed_offsets: (0..before.committed_offsets.len() as u32).map(committed).collect(),
            lacks: self.restore.report.lacks.clone(),
            before,
            topic,
            table,
        };
        for index in 0..partitions {
            restored.partition(
                invariants,
                index,
                self.log(&restored.topic.name, index).as_deref(),
                None,
            )?;
        }
        restored.table(self.log(&restored.table.name, 0).as_deref(), self.node.id.0)
    }

    /// A time of the simulation at which the round with this time had surely not begun.
    fn time_of(&self, point_ms: i64) -> u64 {
        // The time of a restore point may be a millisecond ahead, because the times rise strictly.
        let claimed = self.drill.epoch_ms.map_or(0, |epoch_ms| point_ms - epoch_ms - 1);
        self.drill.point.requested.max(claimed as u64)
    }

    fn read(&self, register: Register) -> i64 {
        let catalog = self.node.broker.catalog().view();
        let value = match register {
            Register::Start(topic) => self.log(topic, 0).map(|log| log.log_start().0),
            Register::End(topic) => Some(self.end(topic, 0)),
            Register::CommittedOffset { topic, group } => {
                self.committed(group, topic, 0).map(|committed| committed.offset)
            }
            Register::QueueStart(topic) => self
                .topic(topic)
                .and_then(|topic| Some(catalog.queues_of(topic.id).next()?.start(1))),
            Register::Retention(topic) => self.topic(topic).and_then(|topic| Some(topic.retain_ms? as i64)),
            Register::Quota => catalog
                .quotas()
                .find_map(|(_, rates)| Some(*rates.values().next()? as i64)),
        };
        value.unwrap_or(0)
    }

    fn names(&self, topic: &str, offset: i64) -> bool {
        is_named(&self.restore.report.lacks, topic, 0, offset)
    }

    fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.node.topic(name)
    }

    fn log(&self, topic: &str, index: u32) -> Option<Arc<PartitionLog>> {
        self.node.logs.get(PartitionId::new(self.topic(topic)?.id.0, index))
    }

    fn end(&self, topic: &str, index: u32) -> i64 {
        self.log(topic, index).map_or(0, |log| log.log_end().0)
    }

    fn committed(&self, group: &str, topic: &str, index: u32) -> Option<CommittedOffset> {
        let id = PartitionId::new(self.topic(topic)?.id.0, index);
        let committed_offsets = &self.node.broker.committed_offsets;
        committed_offsets.local_reader(Scope::Store.key(), &format!("kafka:{group}"), |reader| {
            reader.committed_offsets.get(&id).cloned()
        })?
    }
}
