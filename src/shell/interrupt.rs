//! Waits that end early: because of Ctrl-C, or after some time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

/// How often a wait looks whether it should end.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

extern "C" fn on_interrupt(_signal: libc::c_int) {
    INTERRUPTED.store(true, Ordering::Relaxed);
}

/// While this exists, Ctrl-C ends waits and not the process. There is one at a time.
pub(super) struct Interrupts {
    former: libc::sigaction,
}

impl Interrupts {
    pub(super) fn catch() -> Self {
        INTERRUPTED.store(false, Ordering::Relaxed);
        // SAFETY: the structures are plain data for which zero is valid, and the handler only stores to an atomic.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = on_interrupt as *const () as libc::sighandler_t;
            // Reads and writes of other threads continue.
            action.sa_flags = libc::SA_RESTART;
            let mut former: libc::sigaction = std::mem::zeroed();
            libc::sigaction(libc::SIGINT, &action, &mut former);
            Self { former }
        }
    }

    /// Runs `work`, unless Ctrl-C was or is pressed. Then this returns `None`, and nobody waits for `work` any more.
    pub(super) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let interrupted = || INTERRUPTED.load(Ordering::Relaxed);
        let result = match interrupted() {
            true => None,
            false => run_unless(interrupted, work),
        };
        if result.is_none() {
            // Below the `^C` that the terminal shows.
            eprintln!();
        }
        result
    }
}

impl Drop for Interrupts {
    fn drop(&mut self) {
        // SAFETY: the former handler was valid when it was replaced.
        unsafe { libc::sigaction(libc::SIGINT, &self.former, std::ptr::null_mut()) };
    }
}

/// Runs `work` on another thread. If `given_up` says so before it ends, this returns `None`: `work` runs on, but nobody
/// waits for it.
pub(super) fn run_unless<T: Send + 'static>(
    given_up: impl Fn() -> bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = channel();
    thread::spawn(move || sender.send(work()));
    loop {
        match receiver.recv_timeout(CHECK_INTERVAL) {
            Ok(result) => return Some(result),
            Err(RecvTimeoutError::Timeout) if !given_up() => {}
            Err(_) => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ctrl_c_ends_a_wait_and_not_the_process() {
        let interrupts = Interrupts::catch();
        assert_eq!(interrupts.run(|| 7), Some(7));
        let (release, held) = channel::<()>();
        // SAFETY: the handler above is installed for the whole process.
        let stuck = interrupts.run(move || unsafe {
            libc::raise(libc::SIGINT);
            held.recv()
        });
        assert_eq!(stuck, None);
        assert_eq!(interrupts.run(|| 7), None, "until the next input");
        drop(release);
    }
}
