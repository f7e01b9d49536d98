//! What a node keeps on its disk.

mod append_times;
mod clocks;
mod compaction;
mod damage;
#[cfg(target_os = "linux")]
mod descriptors;
mod disk_warnings;
#[cfg(target_os = "linux")]
mod file_systems;
mod files;
pub(crate) mod full_disk;
mod headroom;
mod kill;
#[cfg(target_os = "linux")]
mod log_volume;
mod newer_versions;
#[cfg(target_os = "linux")]
mod slow_disk;
mod volume_snapshots;
#[cfg(target_os = "linux")]
mod write_back;
