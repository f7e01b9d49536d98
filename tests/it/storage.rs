//! What a node keeps on its disk.

mod compaction;
mod files;
mod full_disk;
mod kill;
