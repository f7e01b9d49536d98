//! The queue windows of a range. They are replicated state, so only the range's state machine changes them. The one
//! exception is the time at which a worker last asked for records, which the leader updates directly.

use super::generated::Changed;
use super::window::Window;
use super::{QueueError, QueuePartition, WindowChange, WindowCommand};
use cluster::catalog::Charges;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::PartitionId;
use tokio::time::Instant;

/// The queue windows of one range. A queue's first command in a partition creates its window there.
#[derive(Default)]
pub(crate) struct WindowTable {
    windows: BTreeMap<QueuePartition, Window>,
    charges: Charges,
    /// The windows that have changed since the last [`Self::take_changed`].
    changed: BTreeSet<QueuePartition>,
    /// The last term in which this node has led the range, and the time at which it noticed that it was that term's
    /// leader.
    leadership: Option<(u64, Instant)>,
}

impl WindowTable {
    /// Applies a command to its window. Fails with `NoCapacity` if the window would grow beyond the memory that its
    /// tenant has left.
    pub fn apply(&mut self, command: &WindowCommand) -> Result<Changed, QueueError> {
        let stored = self.take(command.target);
        if command.change.kind == Some(WindowChange::Delete(())) {
            return Ok(Changed::default());
        }
        let is_new = stored.is_none();
        let mut window = stored.unwrap_or_else(|| Window::new(command));
        let (account, bytes) = window.charge();
        let growth = window.growth(command);
        let fits =
            (growth == 0 && !is_new) || bytes + growth <= self.charges.remaining_capacity(account, command.max_bytes);
        let result = if fits {
            window.apply(command)
        } else {
            Err(QueueError::NoCapacity)
        };
        if result.is_ok() || !is_new {
            self.insert(command.target, window);
        }
        result
    }

    pub(super) fn charges(&self) -> Charges {
        self.charges.clone()
    }

    pub fn get(&self, target: QueuePartition) -> Option<&Window> {
        self.windows.get(&target)
    }

    /// Records that workers have asked the leader for records of `target` at `now_ms`. `keys` identifies these workers.
    pub(super) fn note_seen(&mut self, target: QueuePartition, keys: &[u64], now_ms: i64) {
        if let Some(window) = self.windows.get_mut(&target) {
            keys.iter().for_each(|key| window.spans.note_seen(*key, now_ms));
        }
    }

    /// Notes that this node leads the range in `term`. Returns when that leadership was first noted.
    pub(super) fn note_leadership(&mut self, term: u64) -> Instant {
        self.leadership.take_if(|(last, _)| *last < term);
        self.leadership.get_or_insert_with(|| (term, Instant::now())).1
    }

    pub fn iter(&self) -> impl Iterator<Item = (QueuePartition, &Window)> {
        self.windows.iter().map(|(target, window)| (*target, window))
    }

    /// How many more bytes of window memory the tenant that is charged for `window` may use.
    pub(super) fn remaining_capacity(&self, window: &Window, max_bytes: u64) -> u64 {
        self.charges.remaining_capacity(window.charge().0, max_bytes)
    }

    /// Adds a window that the table does not have.
    pub fn insert(&mut self, target: QueuePartition, window: Window) {
        self.charges.add(window.charge());
        self.windows.insert(target, window);
    }

    fn take(&mut self, target: QueuePartition) -> Option<Window> {
        self.changed.insert(target);
        self.windows
            .remove(&target)
            .inspect(|window| self.charges.remove(window.charge()))
    }

    /// Removes and returns the windows of the partitions that satisfy `matches`.
    pub fn extract(&mut self, matches: impl Fn(PartitionId) -> bool) -> Vec<(QueuePartition, Window)> {
        let targets: Vec<_> = self
            .windows
            .keys()
            .copied()
            .filter(|target| matches(target.partition()))
            .collect();
        targets
            .into_iter()
            .filter_map(|target| Some((target, self.take(target)?)))
            .collect()
    }

    pub fn take_changed(&mut self) -> BTreeSet<QueuePartition> {
        std::mem::take(&mut self.changed)
    }

    /// An upper bound on the bytes that the next checkpoint must write again if this window changes. A checkpoint
    /// writes each changed window in full. Returns 0 if the window has already changed since the last checkpoint.
    pub fn rewritten_bytes(&self, target: QueuePartition) -> u64 {
        let unchanged = self.get(target).filter(|_| !self.changed.contains(&target));
        unchanged.map_or(0, |window| window.encode().len() as u64)
    }

    /// A hash of all windows.
    pub fn digest(&self) -> u64 {
        self.windows
            .values()
            .map(|window| u64::from(crc_fast::crc32_iscsi(&window.encode())))
            .sum()
    }
}
