//! Helpers for waiting until something finishes, the user presses Ctrl-C, or a time limit passes.

use signal_hook::consts::SIGINT;
use signal_hook::flag;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::{Duration, Instant};
use terminal::errln;

/// While the shell waits for work on another thread, how often it checks for Ctrl-C or a timeout.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The flags that the handlers of Ctrl-C share.
#[derive(Default)]
struct Flags {
    pressed: Arc<AtomicBool>,
    ends_process: Arc<AtomicBool>,
}

static FLAGS: LazyLock<Flags> = LazyLock::new(|| {
    let flags = Flags::default();
    // If a handler can't be registered, Ctrl-C simply ends the process.
    let _ = flag::register_conditional_default(SIGINT, flags.ends_process.clone());
    let _ = flag::register(SIGINT, flags.pressed.clone());
    flags
});

/// While this guard exists, Ctrl-C interrupts the current wait, and does not end the process. Only one guard may exist
/// at a time.
pub(super) struct Interrupts(());

impl Interrupts {
    pub(super) fn catch() -> Self {
        FLAGS.pressed.store(false, Ordering::Relaxed);
        FLAGS.ends_process.store(false, Ordering::Relaxed);
        Self(())
    }

    /// Whether Ctrl-C was pressed since this guard was created.
    pub(super) fn is_pressed(&self) -> bool {
        FLAGS.pressed.load(Ordering::Relaxed)
    }

    /// Runs `work` and returns its result. Returns `None` if Ctrl-C is pressed before or during `work`. Work that has
    /// started continues in the background.
    pub(super) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let interrupted = || self.is_pressed();
        let result = if interrupted() {
            None
        } else {
            run_unless(interrupted, work)
        };
        if result.is_none() {
            // Start a new line after the `^C` that the terminal shows.
            errln!("");
        }
        result
    }
}

impl Drop for Interrupts {
    fn drop(&mut self) {
        FLAGS.ends_process.store(true, Ordering::Relaxed);
    }
}

/// Runs `work` on another thread. Returns `None` if it takes longer than `time`.
pub(super) fn run_within<T: Send + 'static>(time: Duration, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let end = Instant::now() + time;
    run_unless(|| Instant::now() > end, work)
}

/// Runs `work` on another thread. Returns `None` if `given_up` becomes true first. `work` then continues, but its
/// result is discarded.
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
        let stuck = interrupts.run(move || {
            signal_hook::low_level::raise(SIGINT).unwrap();
            held.recv()
        });
        assert_eq!(stuck, None);
        assert_eq!(interrupts.run(|| 7), None, "until the next input");
        drop(release);
    }
}
