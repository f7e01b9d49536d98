//! The limit on file descriptors. Connections, segments and indexes need one each, more than the usual soft limit of
//! 1,024.

use rustix::process::{Resource, getrlimit, setrlimit};
use std::io;

/// Raises the soft limit on open files as far as the system allows, and returns it.
///
/// # Errors
/// The kernel refuses. The limit is unchanged.
pub fn raise() -> io::Result<u64> {
    let mut limit = getrlimit(Resource::Nofile);
    // macOS reports no hard limit, but may refuse more than its `OPEN_MAX`.
    let system = if cfg!(target_os = "macos") { 10_240 } else { u64::MAX };
    let now = limit.current.unwrap_or(u64::MAX);
    let highest = limit.maximum.unwrap_or(system).min(system);
    if now < highest {
        limit.current = Some(highest);
        setrlimit(Resource::Nofile, limit)?;
    }
    Ok(now.max(highest))
}
