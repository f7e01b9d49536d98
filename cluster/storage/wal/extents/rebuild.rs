//! Finds damaged extent lists, and rebuilds them from the extents that the partition logs still refer to.

use super::list::{self, Claim, ListSum};
use super::{Extents, sums};
use crate::fs;
use std::collections::BTreeMap;
use std::io;

impl Extents {
    /// Verifies the extent list of every WAL segment. Returns the error of each damaged list, by the segment's sequence
    /// number. Blocks.
    pub fn verify_lists(&self) -> BTreeMap<u64, io::Error> {
        let segments: Vec<u64> = self.state.lock().files.keys().copied().collect();
        self.damaged_among(segments)
    }

    fn damaged_among(&self, segments: Vec<u64>) -> BTreeMap<u64, io::Error> {
        let damage = |seq: u64| self.claims(seq).err().filter(|_| self.state.lock().is_claimed(seq));
        segments
            .into_iter()
            .filter_map(|seq| Some((seq, damage(seq)?.into())))
            .filter(|(_, error)| !fs::is_shortage(error))
            .collect()
    }

    /// Whether the file `sums`, which holds the checksums of the extent lists, is damaged. If so, the next
    /// [`Self::sync`] rewrites it. Blocks.
    pub fn has_damaged_sums(&self) -> bool {
        let is_damaged = sums::read(&*self.fs, &self.dir).is_err_and(|error| !fs::is_shortage(&error.into()));
        self.state.lock().sums_changed |= is_damaged;
        is_damaged
    }

    /// Verifies the files that list the extents of each write-ahead log segment that Raft has not released yet. Returns
    /// the error of each damaged list, by the segment's sequence number. Blocks.
    pub(in crate::wal) fn verify_open_lists(&self) -> BTreeMap<u64, io::Error> {
        let open = self
            .state
            .lock()
            .sums()
            .into_iter()
            .filter_map(|(seq, sum)| sum.map(|_| seq));
        self.damaged_among(open.collect())
    }

    /// The write-ahead log segments whose extent lists are damaged and can be rebuilt now. A list can be rebuilt once
    /// no more extents can be added to it. This function blocks.
    pub fn lists_to_rebuild(&self) -> Vec<u64> {
        let closed: Vec<u64> = {
            let state = self.state.lock();
            let closed = state
                .files
                .iter()
                .filter(|(seq, file)| !state.is_in_wal_dir(**seq) || file.sum.is_none());
            closed.map(|(seq, _)| *seq).collect()
        };
        self.damaged_among(closed).into_keys().collect()
    }

    /// Replaces the extent list of the write-ahead log segment `seq`, which [`Self::lists_to_rebuild`] must have
    /// returned. **Every extent that is not in `claims` is freed.** Call [`Self::sync`] next. Neither call may overlap
    /// with another sync.
    pub fn rebuild_list(&self, seq: u64, claims: Vec<Claim>) {
        let state = &mut *self.state.lock();
        let Some(file) = state.files.get_mut(&seq) else { return };
        if state.wal_names.contains_key(&seq) && !state.released.contains_key(&seq) {
            file.sum = Some(ListSum::default());
            state.unlisted.extend((!claims.is_empty()).then_some((seq, claims)));
            state.sums_changed = true;
        } else {
            state.rebuilt.insert(seq, claims);
            self.changed.notify_one();
        }
    }

    /// Writes the rebuilt extent list of a write-ahead log segment that Raft no longer needs. Then renames the
    /// segment's file, because its name contains the list's checksum. Only the sweeper thread may call this.
    pub(super) fn write_rebuilt(&self, seq: u64, claims: &[Claim]) -> io::Result<()> {
        let path = self.list_path(seq);
        let mut sum = ListSum::default();
        fs::remove_if_exists(&*self.fs, &path)?;
        list::append(&*self.fs, &path, seq, &mut sum, claims)?.sync_data()?;
        self.fs.sync_dir(&self.dir)?;
        self.fs
            .rename(&self.moved_path(seq), &self.dir.join(sums::data_name(seq, Some(sum))))?;
        self.state
            .lock()
            .files
            .entry(seq)
            .and_modify(|file| file.sum = Some(sum));
        self.fs.sync_dir(&self.dir)
    }

    /// Closes the files that no reader holds. The next reads then notice files that were removed or replaced.
    pub fn close_files(&self) {
        let _closed = std::mem::take(&mut self.state.lock().open);
    }
}
