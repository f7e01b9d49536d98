//! The ranges on this node, and how requests wait for a range that is not ready.

use super::command::RangeCommand;
use super::machine::{MachineParts, PartitionMachine, RangeView};
use super::{Broker, checkpoint};
use arc_swap::ArcSwap;
use bytes::Bytes;
use cluster::catalog::{CatalogCommand, CatalogState, Topic};
use cluster::forward::Admit;
use cluster::ids::{NodeId, PartitionId, RangeId, SYSTEM_RANGE};
use cluster::machine::Payload;
use cluster::meta::MetaError;
use cluster::raft::{Leadership, ProposeError, Range};
use futures::TryFutureExt;
use parking_lot::Mutex;
use partition_log::{LogHealth, Logs};
use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub(super) struct LocalRange {
    pub(super) range: Range,
    leadership: watch::Receiver<Leadership>,
    pub(super) view: Arc<RangeView>,
}

impl LocalRange {
    pub(super) fn leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }
}

#[derive(Default)]
pub(super) struct Ranges {
    held: ArcSwap<HashMap<RangeId, Arc<LocalRange>>>,
    /// State views of machines whose range is not yet added.
    starting: Mutex<HashMap<RangeId, Arc<RangeView>>>,
    /// Notifies of changes to `held`.
    added: watch::Sender<()>,
}

impl Ranges {
    pub(super) fn get(&self, id: RangeId) -> Option<Arc<LocalRange>> {
        self.held.load().get(&id).cloned()
    }

    /// The range's leadership; `None` if this node does not hold the range.
    pub(super) fn leadership(&self, id: RangeId) -> Option<Leadership> {
        self.held.load().get(&id).map(|held| held.leadership())
    }

    pub(super) fn all(&self) -> Arc<HashMap<RangeId, Arc<LocalRange>>> {
        self.held.load_full()
    }

    pub(super) fn led(&self) -> Vec<(RangeId, Arc<LocalRange>)> {
        let held = self.held.load();
        let led = held.iter().filter(|(_, h)| h.leadership().here);
        led.map(|(id, h)| (*id, h.clone())).collect()
    }
}

impl Broker {
    /// Creates the state machine of a range from its last checkpoint. Call it once per range.
    pub fn machine(&self, range: RangeId) -> Result<PartitionMachine, MetaError> {
        let machine = PartitionMachine::open(MachineParts {
            range,
            logs: self.logs.clone(),
            meta: self.meta.clone(),
            wakeups: self.wakeups.clone(),
            metrics: self.metrics.clone(),
            stop: self.stop.clone(),
            transfer_step_bytes: self.config.transfer_step_bytes,
        })?;
        self.ranges.starting.lock().insert(range, machine.view());
        Ok(machine)
    }

    /// Serves a range that was started with the machine from [`Broker::machine`]. Needs a tokio runtime.
    ///
    /// # Panics
    /// If [`Broker::machine`] was not called for the range.
    pub fn add_range(&self, id: RangeId, range: Range) {
        let view = self.ranges.starting.lock().remove(&id);
        let view = view.expect("a range is started with the broker's machine");
        let leadership = range.leadership();
        let _ = view.leadership.set((self.node, leadership.clone()));
        tokio::spawn({
            let (mut leadership, wakeups, stop) = (leadership.clone(), self.wakeups.clone(), self.stop.clone());
            async move {
                // Waiting readers must look for the new leader.
                while let Some(Ok(())) = stop.run_until_cancelled(leadership.changed()).await {
                    wakeups.wake_all();
                }
            }
        });
        let held = Arc::new(LocalRange {
            range,
            leadership,
            view,
        });
        self.ranges.held.rcu(|ranges| {
            let mut ranges = HashMap::clone(ranges);
            ranges.insert(id, held.clone());
            ranges
        });
        // Only now: a declaration is answered once the routes name a leader, and the range must serve by then.
        self.routes.follow(&held.range);
        self.ranges.added.send_replace(());
    }

    /// Stops serving a range that has moved to other members, and marks it for removal. The range must be stopped.
    ///
    /// # Errors
    /// The metadata store can't be written; nothing has changed.
    pub fn give_up(&self, id: RangeId) -> Result<(), MetaError> {
        checkpoint::give_up(&self.meta, id)?;
        self.ranges.held.rcu(|ranges| {
            let mut ranges = HashMap::clone(ranges);
            ranges.remove(&id);
            ranges
        });
        self.wakeups.wake_all();
        Ok(())
    }

    /// Whether this node ever gave up the range. Other members hold it then, and it is never bootstrapped here again.
    ///
    /// # Errors
    /// The metadata store can't be read.
    pub fn was_given_up(&self, id: RangeId) -> Result<bool, MetaError> {
        checkpoint::was_given_up(&self.meta, id)
    }

    /// Removes the rows and files of a range that was given up, after its log was removed. Blocks on files.
    ///
    /// # Errors
    /// The metadata store can't be written. The call may be repeated.
    pub fn forget_range(&self, id: RangeId) -> Result<(), MetaError> {
        let mut partitions = checkpoint::forget_range(&self.meta, id)?;
        let catalog = self.catalog.view();
        // Include partitions that are in no checkpoint yet.
        partitions.extend(partitions_of(&catalog, id).map(|(_, id)| id));
        self.logs
            .drop_moved(partitions, |topic| catalog.topic_by_id(topic).is_some());
        Ok(())
    }

    /// Watches the range's leadership. `None` if this node does not hold the range.
    pub fn leadership(&self, range: RangeId) -> Option<watch::Receiver<Leadership>> {
        self.ranges.get(range).map(|held| held.leadership.clone())
    }

    /// Resolves once this node leads the range. Waits briefly while the range starts or elects a leader.
    pub async fn wait_for_local_lead(&self, range: RangeId) -> Result<(), ProposeError> {
        match self.led(range).await? {
            None => Ok(()),
            leader => Err(not_leader(range, leader)),
        }
    }

    /// The range's leader: `None` for this node, else the other member. Waits briefly until there is one.
    pub async fn led(&self, range: RangeId) -> Result<Option<NodeId>, ProposeError> {
        let (mut added, mut changed) = (self.ranges.added.subscribe(), self.routes.changed());
        let settled = async {
            loop {
                added.borrow_and_update();
                changed.borrow_and_update();
                if self.ranges.leadership(range).is_some_and(|now| now.here) {
                    return None;
                }
                if let Some(node) = self.remote_range_leader(range) {
                    return Some(node);
                }
                tokio::select! {
                    _ = added.changed() => {}
                    _ = changed.changed() => {}
                }
            }
        };
        let deadline = Instant::now() + self.config.range_wait;
        timeout_at(deadline, settled).await.map_err(|_| not_leader(range, None))
    }

    /// Submits a command to the range's leader, here or on another member. Waits briefly if there is none. Once this
    /// returns `Ok`, the command is ordered before all later ones of this caller.
    pub(super) async fn submit(
        &self,
        id: RangeId,
        command: Payload,
    ) -> Result<impl Future<Output = Result<Bytes, ProposeError>> + Send + use<>, ProposeError> {
        let deadline = Instant::now() + self.config.range_wait;
        let answer = self.forward.submit(id, command, deadline).await?;
        Ok(answer.map_ok(|applied| applied.answer))
    }

    /// Submits a command and waits for the answer. Retries if leadership has moved to another member.
    pub(super) async fn propose(&self, id: RangeId, command: &RangeCommand) -> Result<Bytes, ProposeError> {
        let command = Payload::head(command.encode());
        let deadline = Instant::now() + self.config.range_wait;
        let applied = self.forward.propose(id, command, deadline).await?;
        Ok(applied.answer)
    }
}

/// The partitions of a range, with their topics.
pub(super) fn partitions_of(
    catalog: &CatalogState,
    range: RangeId,
) -> impl Iterator<Item = (&Arc<Topic>, PartitionId)> {
    catalog.topics().flat_map(move |topic| {
        let held = topic.partitions.iter().zip(0..).filter(move |(of, _)| **of == range);
        held.map(move |(_, index)| (topic, PartitionId { topic: topic.id, index }))
    })
}

/// The check before this node, as a range's leader, accepts a command. It must understand the command and, for records,
/// be able to write its logs. A newer member may forward a command that, once committed, would stop all nodes of this
/// version.
pub fn admit(logs: &Logs) -> Admit {
    let health = logs.health();
    Arc::new(move |range, command| {
        let newer = match range {
            SYSTEM_RANGE => CatalogCommand::decode(&command.head).is_err(),
            _ => RangeCommand::is_newer(&command.head),
        };
        if newer {
            tracing::warn!(%range, "refused a command of a newer version: upgrade this node");
            return Err(not_leader(range, None));
        }
        match &*health.borrow() {
            _ if command.parts.is_empty() => Ok(()),
            LogHealth::Good => Ok(()),
            LogHealth::Full => Err(ProposeError::NoSpace),
            LogHealth::Failed(why) => Err(ProposeError::Fatal(why.clone())),
        }
    })
}

fn not_leader(range: RangeId, leader: Option<cluster::ids::NodeId>) -> ProposeError {
    ProposeError::NotLeader { range, leader }
}
