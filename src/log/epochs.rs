//! Leader epoch cache of a log (KIP-101): the start offset of each epoch.

use super::Offset;

/// The leader epochs of a log with their start offsets, oldest first. Both epochs and offsets ascend.
#[derive(Clone, Debug, Default)]
pub(super) struct Epochs {
    pub list: Vec<(i32, Offset)>,
}

impl Epochs {
    /// Records that a batch with the leader epoch `epoch` was appended at `offset`. Filler batches have the epoch -1,
    /// and are ignored.
    pub fn note(&mut self, epoch: i32, offset: Offset) {
        if epoch > self.latest().unwrap_or(-1) {
            self.list.push((epoch, offset));
        }
    }

    /// Like [`Self::note`], for a batch anywhere in the log. Does nothing if that would break the order of the list.
    pub fn insert(&mut self, epoch: i32, offset: Offset) {
        let at = self.list.partition_point(|(known, _)| *known < epoch);
        if epoch >= 0 && at == self.list.partition_point(|(_, first)| *first <= offset) {
            self.list.insert(at, (epoch, offset));
            self.list.dedup_by_key(|(known, _)| *known);
        }
    }

    /// Drops the epochs that began before `log_start`, except the epoch that contains `log_start`.
    pub fn trim(&mut self, log_start: Offset) {
        let below = self.list.partition_point(|(_, first)| *first <= log_start);
        if below > 0 {
            self.list.drain(..below - 1);
            self.list[0].1 = log_start;
        }
    }

    /// The leader epoch of the batch that begins at `offset`. `offset` may be below the log start, because the log's
    /// first batch may begin there.
    pub fn at(&self, offset: Offset) -> Option<i32> {
        let begun = self.list.partition_point(|(_, first)| *first <= offset);
        self.list.get(begun.saturating_sub(1)).map(|(epoch, _)| *epoch)
    }

    /// Epoch of the newest batch.
    pub fn latest(&self) -> Option<i32> {
        self.list.last().map(|(epoch, _)| *epoch)
    }

    /// Returns the newest leader epoch that is not above `epoch`, and the offset at which it ends, as
    /// [`super::PartitionLog::epoch_end`] does. An epoch older than all known epochs ends where the oldest known epoch
    /// begins.
    pub fn end(&self, epoch: i32, log_end: Offset) -> Option<(i32, Offset)> {
        let latest = self.latest()?;
        if epoch < 0 || epoch > latest {
            return None;
        }
        if epoch == latest {
            return Some((epoch, log_end));
        }
        let above = self.list.partition_point(|(e, _)| *e <= epoch);
        let known = above.checked_sub(1).map_or(epoch, |at| self.list[at].0);
        Some((known, self.list[above].1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn past_present_and_future_epochs() {
        let mut epochs = Epochs::default();
        assert_eq!(epochs.end(0, Offset(0)), None);
        for (epoch, offset) in [(2, 0), (2, 5), (5, 10), (6, 30), (6, 40)] {
            epochs.note(epoch, Offset(offset));
        }
        let ends = |epochs: &Epochs| [0, 2, 4, 5, 6, 7].map(|e| epochs.end(e, Offset(50)));
        let some = |(epoch, end)| Some((epoch, Offset(end)));
        assert_eq!(
            ends(&epochs),
            [
                some((0, 0)),
                some((2, 10)),
                some((2, 10)),
                some((5, 30)),
                some((6, 50)),
                None
            ]
        );
        epochs.trim(Offset(10));
        assert_eq!(
            ends(&epochs),
            [
                some((0, 10)),
                some((2, 10)),
                some((4, 10)),
                some((5, 30)),
                some((6, 50)),
                None
            ]
        );
        epochs.trim(Offset(50));
        assert_eq!(epochs.list, [(6, Offset(50))]);
        assert_eq!(epochs.end(6, Offset(50)), Some((6, Offset(50))));
    }

    #[test]
    fn a_replay_restores_the_epochs_that_fillers_have_hidden() {
        let mut epochs = Epochs::default();
        epochs.note(4, Offset(25));
        for (epoch, offset) in [(-1, 0), (2, 0), (2, 5), (4, 20), (4, 25), (3, 27), (6, 30)] {
            epochs.insert(epoch, Offset(offset));
        }
        assert_eq!(epochs.list, [(2, Offset(0)), (4, Offset(20)), (6, Offset(30))]);
    }
}
