//! Measures all that could grow while a store ages.

use super::World;
use crate::heap;
use crate::invariants::growth::Sizes;
use crate::node::DATA;
use redb::backends::InMemoryBackend;
use redb::{Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, TableHandle};
use std::path::Path;
use storage::fs::{self, FileSystem, MemoryFs};

impl World {
    /// The sums over all members.
    pub fn sizes(&self) -> Sizes {
        // The checks keep what nodes have allocated. Drop what they no longer need, so that it does not count.
        self.history.record(|i| i.catalog.forget_old());
        self.bucket.forget_deleted();

        let mut sizes = Sizes::default();
        sizes.add("memory, bytes", heap::node_bytes());
        sizes.add("bucket, bytes", self.bucket.bytes());
        sizes.add("bucket, objects", self.bucket.objects());
        for machine in &self.machines[..self.plan.nodes] {
            sizes.add("files, bytes", machine.files.used() as usize);
            sizes.add("files", count_files(&machine.files, Path::new(DATA)));
            add_checkpoint(&machine.files, &mut sizes).expect("an intact checkpoint");
        }
        sizes
    }
}

fn count_files(files: &MemoryFs, path: &Path) -> usize {
    let entries = files.list(path).unwrap_or_default().into_iter();
    entries
        .map(|entry| 1 + count_files(files, &path.join(entry.name)))
        .sum()
}

/// Adds the rows of each table. The file's size would hide a slow growth, because it rises in large steps.
fn add_checkpoint(files: &MemoryFs, sizes: &mut Sizes) -> anyhow::Result<()> {
    let content = fs::read(files, &Path::new(DATA).join("meta.redb"), u64::MAX)?;
    let copy = InMemoryBackend::new();
    copy.set_len(content.len() as u64)?;
    copy.write(0, &content)?;
    let database = Database::builder().create_with_backend(copy)?;
    let read = database.begin_read()?;
    for table in read.list_tables()? {
        let name = format!("checkpoint, bytes of {}", table.name());
        for row in read
            .open_table(TableDefinition::<&[u8], &[u8]>::new(table.name()))?
            .iter()?
        {
            let (key, value) = row?;
            sizes.add(&name, key.value().len() + value.value().len());
        }
    }
    Ok(())
}
