//! The limit on file descriptors. Connections, segments and indexes need one each, more than the usual soft limit of
//! 1,024.

use std::io;

/// Raises the soft limit on open files as far as the system allows, and returns it.
///
/// # Errors
/// The kernel refuses. The limit is unchanged.
pub fn raise() -> io::Result<u64> {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the kernel fills the struct it is given.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // macOS reports no hard limit, but may refuse more than its `OPEN_MAX`.
    let highest = if cfg!(target_os = "macos") {
        limit.rlim_max.min(10_240)
    } else {
        limit.rlim_max
    };
    if limit.rlim_cur < highest {
        limit.rlim_cur = highest;
        // SAFETY: reads the struct it is given.
        if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(limit.rlim_cur)
}
