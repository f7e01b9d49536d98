//! Threads and blocking jobs.
//!
//! All other modules start threads and blocking jobs through this module. Those threads and jobs wait only through this
//! module, or for a lock. A simulation of many nodes (feature `testing`) can therefore run everything on the single
//! thread of its runtime. Each thread or job becomes a coroutine, and they run in an order that depends only on the
//! seed. The code of the other modules is the same with and without the simulation.
//!
//! * [`spawn`]: a thread; [`blocking`]: a job on the runtime's blocking pool.
//! * [`block_in_place`]: a blocking job on the caller's thread, so it can borrow the caller's data.
//! * [`WakeSignal`]: a condition variable; [`sleep`], [`wait`]: other ways to wait.
//! * [`spin_time`], [`parallelism`]: spinning and parallelism, which a simulation does not have.

#[cfg(feature = "testing")]
mod simulated;

#[cfg(feature = "testing")]
pub use simulated::simulate;

use crate::tasks;
use parking_lot::{Condvar, MutexGuard};
use std::any::Any;
use std::io;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, JoinHandle};

#[derive(Debug)]
pub struct Thread(Kind);

#[derive(Debug)]
enum Kind {
    Real(std::thread::JoinHandle<()>),
    #[cfg(feature = "testing")]
    Simulated(simulated::Ended),
}

/// Starts a named thread. Its panic stops the node, like that of a [background task](tasks).
///
/// # Errors
///
/// The system can't start a thread.
pub fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<Thread> {
    #[cfg(feature = "testing")]
    if simulated::is_on() {
        return Ok(Thread(Kind::Simulated(simulated::spawn(run))));
    }
    let name = name.to_owned();
    let builder = std::thread::Builder::new().name(name.clone());
    let thread = builder.spawn(move || tasks::supervise_blocking(&name, run))?;
    Ok(Thread(Kind::Real(thread)))
}

impl Thread {
    /// Waits for the thread's end. `false` if it panicked.
    pub fn join(self) -> bool {
        match self.0 {
            Kind::Real(thread) => thread.join().is_ok(),
            #[cfg(feature = "testing")]
            Kind::Simulated(ended) => ended.join(),
        }
    }
}

/// Runs a blocking job on the blocking pool of the current runtime. Dropping the handle does not stop the job.
/// If a [background task](tasks) starts the job, a panic of the job stops the node.
pub fn blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> JobHandle<T> {
    JobHandle(start(Box::new(|| Box::new(job()))), PhantomData)
}

/// The types of jobs and of their results are erased, because tokio's code for a task is compiled for each type.
type AnyJob = Box<dyn FnOnce() -> AnyResult + Send>;
type AnyResult = Box<dyn Any + Send>;

/// Resolves to the result of a [`blocking`] job.
pub struct JobHandle<T>(JoinHandle<AnyResult>, PhantomData<fn() -> T>);

impl<T: 'static> Future for JobHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = Pin::new(&mut self.0).poll(context);
        result.map_ok(|result| *result.downcast().expect("the job returns this type"))
    }
}

fn start(job: AnyJob) -> JoinHandle<AnyResult> {
    #[cfg(feature = "testing")]
    if simulated::is_on() {
        return simulated::blocking(job);
    }
    let task = tasks::current();
    tokio::task::spawn_blocking(move || match task {
        Some(name) => tasks::supervise_blocking(name, job),
        None => job(),
    })
}

/// Waits for the result of a [`blocking`] job, and passes its panic on. Never returns if the runtime is stopping.
pub async fn finished<T: 'static>(job: JobHandle<T>) -> T {
    match job.await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await,
    }
}

/// Runs a long or blocking job on this thread. If this thread is a worker of the runtime, another thread takes over its
/// tasks.
///
/// Without that handover, one blocked worker could stall all timers and sockets, and the member would fail to renew its
/// leases.
pub fn block_in_place<T>(job: impl FnOnce() -> T) -> T {
    match Handle::try_current() {
        Ok(handle) if handle.runtime_flavor() == RuntimeFlavor::MultiThread => tokio::task::block_in_place(job),
        _ => job(),
    }
}

/// Blocks this thread for `time`. Only for threads and jobs started by this module.
pub fn sleep(time: Duration) {
    #[cfg(feature = "testing")]
    if simulated::is_on() {
        simulated::wait_here(tokio::time::sleep(time));
        return;
    }
    std::thread::sleep(time);
}

/// Blocks this thread until a future completes in `runtime`.
pub fn wait<F: Future>(runtime: &Handle, until: F) -> F::Output {
    #[cfg(feature = "testing")]
    if simulated::is_on() {
        return simulated::wait_for(until);
    }
    runtime.block_on(until)
}

/// How long a thread may busy-wait before it sleeps: `time`, or zero in a simulation, whose clock does not advance
/// while a thread runs.
pub fn spin_time(time: Duration) -> Duration {
    #[cfg(feature = "testing")]
    if simulated::is_on() {
        return Duration::ZERO;
    }
    time
}

/// The number of threads for a parallel job: `most`, or one in a simulation.
pub fn parallelism(most: usize) -> usize {
    #[cfg(feature = "testing")]
    if simulated::is_on() {
        return 1;
    }
    most
}

/// A condition variable. Waiting threads must check their condition again after each wake-up, because wake-ups may be
/// spurious.
#[derive(Debug, Default)]
pub struct WakeSignal {
    real: Condvar,
    #[cfg(feature = "testing")]
    simulated: tokio::sync::Notify,
}

impl WakeSignal {
    /// Wakes at least one waiting thread.
    pub fn notify_one(&self) {
        #[cfg(feature = "testing")]
        self.simulated.notify_waiters();
        self.real.notify_one();
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        #[cfg(feature = "testing")]
        self.simulated.notify_waiters();
        self.real.notify_all();
    }

    /// Waits for a wake-up. The lock is released meanwhile.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        #[cfg(feature = "testing")]
        if simulated::is_on() {
            simulated::listen(&self.simulated, guard, None);
            return;
        }
        self.real.wait(guard);
    }

    /// Like [`Self::wait`], but waits at most `time`. Returns whether the wait timed out.
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, time: Duration) -> bool {
        #[cfg(feature = "testing")]
        if simulated::is_on() {
            return simulated::listen(&self.simulated, guard, Some(time));
        }
        self.real.wait_for(guard, time).timed_out()
    }

    /// Like [`Self::wait`], but waits at most until `end`. Returns whether the wait timed out.
    pub fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, end: Instant) -> bool {
        self.wait_for(guard, end.saturating_duration_since(Instant::now()))
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
