//! The checksums of the metadata store's rows.
//!
//! redb's own checksums are not enough, because redb verifies them only on request. A write could read a damaged page,
//! and store the damaged data again under a new, valid checksum. So each value ends with our own checksum of its table,
//! key and content. A summary row holds the number of rows and the sum of their checksums, which reveals a row that is
//! missing or outdated.

use super::{Change, MetaError};
use crate::anchor::AnchorPoint;
use bytes::Buf;
use crc_fast::{CrcAlgorithm, Digest};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableHandle};

/// The summary row, which counts all other rows and sums their checksums, uses this as both its table name and its key.
const SUMMARY: &str = "summary";

pub(super) fn definition(table: &str) -> TableDefinition<'_, &'static [u8], &'static [u8]> {
    TableDefinition::new(table)
}

fn checksum(table: &str, key: &[u8], value: &[u8]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    for part in [table.as_bytes(), key, value] {
        digest.update(&(part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    digest.finalize() as u32
}

/// Splits the stored bytes of a row into its value and its checksum. Fails if the checksum is wrong.
fn split<'a>(table: &str, key: &[u8], stored: &'a [u8]) -> Result<(&'a [u8], u32), MetaError> {
    let row = stored.split_last_chunk();
    row.map(|(value, sum)| (value, u32::from_be_bytes(*sum)))
        .filter(|(value, sum)| checksum(table, key, value) == *sum)
        .ok_or_else(|| MetaError::corrupt(format!("a row of table {table} fails its checksum")))
}

/// Returns the value in the stored bytes of a row. Fails if the checksum is wrong.
pub(super) fn verify<'a>(table: &str, key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], MetaError> {
    split(table, key, stored).map(|(value, _)| value)
}

/// The number of rows and the sum of their checksums. Both wrap around.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Totals {
    rows: u64,
    checksums: u64,
}

impl Totals {
    fn add(&mut self, checksum: u32) {
        self.rows = self.rows.wrapping_add(1);
        self.checksums = self.checksums.wrapping_add(checksum.into());
    }

    fn remove(&mut self, checksum: u32) {
        self.rows = self.rows.wrapping_sub(1);
        self.checksums = self.checksums.wrapping_sub(checksum.into());
    }
}

/// The row that holds the number of all other rows and the sum of their checksums, to reveal missing or outdated rows.
/// A metadata store has no summary before its first write.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    /// The random number that identifies this metadata store. It must equal the `owner` in the anchor, the separate
    /// file that records how many writes the metadata store has made.
    pub owner: u64,
    pub writes: u64,
    totals: Totals,
}

impl Summary {
    fn encode(self) -> Vec<u8> {
        let fields = [self.owner, self.writes, self.totals.rows, self.totals.checksums];
        let mut stored = fields.map(u64::to_be_bytes).concat();
        stored.extend(checksum(SUMMARY, SUMMARY.as_bytes(), &stored).to_be_bytes());
        stored
    }

    fn decode(stored: &[u8]) -> Result<Self, MetaError> {
        let mut value = verify(SUMMARY, SUMMARY.as_bytes(), stored)?;
        let mut next = || value.try_get_u64().map_err(MetaError::corrupt);
        Ok(Self {
            owner: next()?,
            writes: next()?,
            totals: Totals {
                rows: next()?,
                checksums: next()?,
            },
        })
    }

    /// Returns the metadata store's summary after checking it against the anchor, the separate file that records how
    /// many writes were made. Fails if the summary and the anchor belong to different nodes, or if the summary counts
    /// fewer writes than the anchor. If `found` is `None`, the metadata store counts as having no writes.
    pub fn anchored(found: Option<Self>, anchor: AnchorPoint) -> Result<Self, MetaError> {
        let summary = found.unwrap_or_else(|| Self {
            owner: anchor.owner,
            writes: 0,
            totals: Totals::default(),
        });
        if summary.owner != anchor.owner {
            return Err(MetaError::corrupt("it or its anchor belongs to another node"));
        }
        if summary.writes < anchor.sequence {
            let found = summary.writes;
            let made = anchor.sequence;
            return Err(MetaError::corrupt(format!(
                "it is outdated: it has {found} of {made} writes"
            )));
        }
        Ok(summary)
    }
}

/// Verifies every row, and checks that none is missing. Returns the stored summary of the rows, if there is one.
pub(super) fn verify_all(db: &Database) -> Result<Option<Summary>, MetaError> {
    let read = db.begin_read()?;
    let mut totals = Totals::default();
    let mut summary = None;
    for table in read.list_tables()? {
        for row in read.open_table(definition(table.name()))?.iter()? {
            let (key, stored) = row?;
            match table.name() {
                SUMMARY => summary = Some(Summary::decode(stored.value())?),
                table => totals.add(split(table, key.value(), stored.value())?.1),
            }
        }
    }
    if totals != summary.map(|summary| summary.totals).unwrap_or_default() {
        return Err(MetaError::corrupt("its rows do not match their summary"));
    }
    Ok(summary)
}

/// Copies all rows as they are stored, in one durable transaction. Verifies nothing.
pub(super) fn copy_all(from: &Database, to: &Database) -> Result<(), MetaError> {
    let read = from.begin_read()?;
    let mut write = to.begin_write()?;
    write.set_quick_repair(true);
    for table in read.list_tables()? {
        let mut copy = write.open_table(definition(table.name()))?;
        for row in read.open_table(definition(table.name()))?.iter()? {
            let (key, stored) = row?;
            copy.insert(key.value(), stored.value())?;
        }
    }
    Ok(write.commit()?)
}

/// Applies changes in one durable transaction. Returns how many such transactions the metadata store has committed in
/// total.
pub(super) fn apply(db: &Database, changes: Vec<Change>, anchor: AnchorPoint) -> Result<u64, MetaError> {
    let mut write = db.begin_write()?;
    // Quick repair makes redb commit in two phases, so a crash can't leave a half-written commit. A checksum failure in
    // the last commit therefore always means damage.
    write.set_quick_repair(true);
    let mut summaries = write.open_table(definition(SUMMARY))?;
    let found = summaries
        .get(SUMMARY.as_bytes())?
        .map(|row| Summary::decode(row.value()));
    let mut summary = Summary::anchored(found.transpose()?, anchor)?;
    let mut changes = changes.into_iter().peekable();
    while let Some(name) = changes.peek().map(|change| change.table) {
        let mut table = write.open_table(definition(name))?;
        while let Some(Change { key, value, .. }) = changes.next_if(|change| change.table == name) {
            let before = match value {
                Some(mut stored) => {
                    let sum = checksum(name, &key, &stored);
                    summary.totals.add(sum);
                    stored.extend(sum.to_be_bytes());
                    table.insert(key.as_slice(), stored.as_slice())?
                }
                None => table.remove(key.as_slice())?,
            };
            if let Some(before) = before {
                summary.totals.remove(split(name, &key, before.value())?.1);
            }
        }
    }
    summary.writes += 1;
    summaries.insert(SUMMARY.as_bytes(), summary.encode().as_slice())?;
    drop(summaries);
    write.commit()?;
    Ok(summary.writes)
}
