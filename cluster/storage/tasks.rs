//! Background tasks. Each has a name, and its panic stops the node.
//!
//! If a node kept running after its retention or backup task had died, it would look healthy until the disk is full or
//! a restore is needed. So all work that no client waits for must be started through this module, or through
//! [`threads`](crate::threads). That includes the blocking jobs of such a task. A task that serves one connection or
//! request is not started here: its client sees the failure, and must not be able to stop the node.
//!
//! The program sets the handler that stops the node with [`on_panic`]. A process with several nodes, such as the
//! simulation, sets no handler. A panic then unwinds as usual, and a panic hook can get the task's name from
//! [`current`].

use futures::future::{BoxFuture, FutureExt};
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::OnceLock;
use tokio::task::{JoinHandle, JoinSet};

/// Ends the process after a panic. The arguments are the name of the task and the panic's message.
pub type PanicHandler = fn(&str, &str) -> !;

static HANDLER: OnceLock<PanicHandler> = OnceLock::new();

tokio::task_local! {
    static NAME: &'static str;
}

/// Sets the handler for panics in all background tasks and threads of this process. Only the first call has an effect.
pub fn on_panic(handler: PanicHandler) {
    HANDLER.get_or_init(|| handler);
}

/// Starts a background task. Dropping the handle does not stop it.
pub fn spawn<F>(name: &'static str, task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    tokio::spawn(supervise(name, Box::pin(task)))
}

/// Starts a background task in `set`. Dropping the set aborts the task.
pub fn spawn_in<F>(set: &mut JoinSet<F::Output>, name: &'static str, task: F)
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    set.spawn(supervise(name, Box::pin(task)));
}

/// The name of the background task that calls this.
pub fn current() -> Option<&'static str> {
    NAME.try_with(|name| *name).ok()
}

/// The task's type is erased, because tokio's code for a task is compiled twice for each type of future.
fn supervise<T>(name: &'static str, task: BoxFuture<'static, T>) -> impl Future<Output = T> {
    let caught = AssertUnwindSafe(async move {
        panic_if_planted("task", name);
        task.await
    });
    NAME.scope(name, caught.catch_unwind())
        .map(move |ended| ended.unwrap_or_else(|panic| report(name, panic)))
}

/// Runs `run`, and stops the node if it panics. `name` is the thread or background task to which the panic is
/// attributed.
pub(crate) fn supervise_blocking<T>(name: &str, run: impl FnOnce() -> T) -> T {
    let ended = catch_unwind(AssertUnwindSafe(|| {
        panic_if_planted("thread", name);
        run()
    }));
    ended.unwrap_or_else(|panic| report(name, panic))
}

fn report(name: &str, panic: Box<dyn Any + Send>) -> ! {
    let Some(handler) = HANDLER.get() else {
        resume_unwind(panic)
    };
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    handler(name, message.unwrap_or("no message"))
}

/// With the feature `testing`, `TESSARIDB_PLANTED_PANIC=task:retention` makes that task panic when it starts.
fn panic_if_planted(kind: &str, name: &str) {
    static PLANTED: OnceLock<String> = OnceLock::new();
    if cfg!(feature = "testing") {
        let planted = PLANTED.get_or_init(|| std::env::var("TESSARIDB_PLANTED_PANIC").unwrap_or_default());
        assert!(planted.split_once(':') != Some((kind, name)), "a planted panic");
    }
}
