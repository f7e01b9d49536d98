//! The limit on file descriptors. Each connection, segment and index needs a descriptor, so the usual soft limit of
//! 1,024 is too low.

use rustix::process::{Resource, getrlimit, setrlimit};
use std::io;

/// Raises the soft limit on open files as far as the system allows, and returns the new limit.
///
/// # Errors
/// The kernel refuses. The limit is unchanged.
pub fn raise() -> io::Result<u64> {
    let mut limit = getrlimit(Resource::Nofile);
    // macOS reports the hard limit as unlimited, but may refuse a soft limit above its `OPEN_MAX`.
    let system = if cfg!(target_os = "macos") { 10_240 } else { u64::MAX };
    let now = limit.current.unwrap_or(u64::MAX);
    let highest = limit.maximum.unwrap_or(system).min(system);
    if now < highest {
        limit.current = Some(highest);
        setrlimit(Resource::Nofile, limit)?;
    }
    Ok(now.max(highest))
}
