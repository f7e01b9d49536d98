//! Runs a future until it ends, the user presses Ctrl-C, or a time limit passes. A request that is given up is
//! cancelled, which closes its connection.

use signal_hook::consts::SIGINT;
use signal_hook::flag;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use terminal::errln;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// Has a thread of its own, so that connections also close while the shell waits at its prompt.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.expect("a process can start a thread")
});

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

    /// Runs `work`. Returns `None` if Ctrl-C is pressed before or during it.
    pub(super) fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let result = run_unless(until_set(&FLAGS.pressed, SignalKind::interrupt()), work);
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

/// Waits until `flag` is set. The handler of the signal `kind` that sets it must be registered already.
pub(super) async fn until_set(flag: &AtomicBool, kind: SignalKind) {
    let Ok(mut signals) = signal(kind) else {
        return std::future::pending().await;
    };
    while !flag.load(Ordering::Relaxed) {
        signals.recv().await;
    }
}

/// Runs `work` to its end.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    RUNTIME.block_on(work)
}

/// Runs `work`. Returns `None` if it takes longer than `time`.
pub(super) fn run_within<T>(time: Duration, work: impl Future<Output = T>) -> Option<T> {
    block_on(async { tokio::time::timeout(time, work).await.ok() })
}

/// Runs `work`. Returns `None` if `given_up` ends first.
pub(super) fn run_unless<T>(given_up: impl Future<Output = ()>, work: impl Future<Output = T>) -> Option<T> {
    block_on(async {
        tokio::select! {
            biased;
            () = given_up => None,
            result = work => Some(result),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ctrl_c_ends_a_wait_and_not_the_process() {
        let interrupts = Interrupts::catch();
        assert_eq!(interrupts.run(async { 7 }), Some(7));
        let stuck = interrupts.run(async {
            signal_hook::low_level::raise(SIGINT).unwrap();
            std::future::pending::<()>().await;
        });
        assert_eq!(stuck, None);
        assert_eq!(interrupts.run(async { 7 }), None, "until the next input");
    }
}
