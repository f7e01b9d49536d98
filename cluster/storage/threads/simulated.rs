//! Simulated threads: coroutines on one thread. Each runs until it waits, and continues when the runtime polls its task
//! again. Nothing runs in parallel, so the runtime determines the order of all events.
//!
//! A coroutine must not block on a lock that a suspended coroutine holds, or the whole thread deadlocks. The other
//! modules therefore hold no lock while they wait through this module.
#![allow(unsafe_code)]

use super::{AnyJob, AnyResult};
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use parking_lot::MutexGuard;
use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::ptr;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

/// Stack size of a coroutine in bytes. Memory is taken only for the part in use.
const STACK_BYTES: usize = 4 << 20;

/// A pointer to the future that a suspended coroutine waits for. The future lives on the coroutine's stack.
type Wait = *mut (dyn Future<Output = ()> + 'static);

thread_local! {
    static ON: Cell<bool> = const { Cell::new(false) };
    static CURRENT_YIELDER: Cell<*const Yielder<(), Wait>> = const { Cell::new(ptr::null()) };
    /// The stacks of finished jobs, kept for reuse. Mapping a new stack takes longer than most jobs.
    static STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

/// From now on, threads and jobs that this thread starts run as coroutines on this thread. Call it only on a thread
/// that drives its own single-threaded runtimes.
pub fn simulate() {
    ON.set(true);
}

pub(super) fn is_on() -> bool {
    ON.get()
}

struct Job {
    /// `None` once the job has finished.
    coroutine: Option<Coroutine<(), Wait, (), DefaultStack>>,
    waits: Option<Wait>,
}

// SAFETY: a job is spawned on a runtime that the simulating thread drives alone, so it never leaves that thread.
unsafe impl Send for Job {}

impl Job {
    fn new(run: impl FnOnce() + Send + 'static) -> Self {
        let stack = STACKS
            .with_borrow_mut(Vec::pop)
            .unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("a coroutine's stack"));
        // corosensei panics if a coroutine's closure is larger than 1 KiB.
        let run = Box::new(run);
        let coroutine = Coroutine::with_stack(stack, move |yielder: &Yielder<(), Wait>, ()| {
            CURRENT_YIELDER.set(yielder);
            run();
        });
        Self {
            coroutine: Some(coroutine),
            waits: None,
        }
    }
}

impl Future for Job {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some(waits) = self.waits {
                // SAFETY: the future is pinned on the coroutine's stack, which does not change while the coroutine
                // waits.
                let waits = unsafe { Pin::new_unchecked(&mut *waits) };
                if waits.poll(cx).is_pending() {
                    return Poll::Pending;
                }
                self.waits = None;
            }
            let outer = CURRENT_YIELDER.replace(ptr::null());
            let went = self.coroutine.as_mut().expect("a job that runs").resume(());
            CURRENT_YIELDER.set(outer);
            match went {
                CoroutineResult::Yield(waits) => self.waits = Some(waits),
                CoroutineResult::Return(()) => {
                    let stack = self.coroutine.take().map(Coroutine::into_stack);
                    STACKS.with_borrow_mut(|stacks| stacks.extend(stack));
                    return Poll::Ready(());
                }
            }
        }
    }
}

pub(super) fn blocking(job: AnyJob) -> JoinHandle<AnyResult> {
    let (send, done) = tokio::sync::oneshot::channel();
    let run = Job::new(move || {
        // Sending fails if the caller no longer waits for the result, which is harmless.
        let _ = send.send(job());
    });
    tokio::spawn(async move {
        // A panic of the job becomes a panic of this task.
        run.await;
        done.await.expect("a job that ended has sent its result")
    })
}

#[derive(Debug)]
pub(super) struct Ended(watch::Receiver<bool>);

pub(super) fn spawn(run: impl FnOnce() + Send + 'static) -> Ended {
    let (send, ended) = watch::channel(false);
    tokio::spawn(Job::new(move || {
        run();
        send.send_replace(true);
    }));
    Ended(ended)
}

impl Ended {
    /// Waits for the simulated thread's end, and returns `false` if it panicked. Outside a coroutine, this returns
    /// `true` at once: waiting is impossible there, and such a call happens only when a whole node is dropped.
    pub fn join(mut self) -> bool {
        if CURRENT_YIELDER.get().is_null() {
            return true;
        }
        // If the thread has panicked, the channel's sender was dropped, so the wait fails and the result is false.
        wait_for(async { self.0.wait_for(|ended| *ended).await.is_ok() })
    }
}

/// Suspends the current coroutine until the future completes. Outside a coroutine, this returns at once.
pub(super) fn wait_here(until: impl Future<Output = ()>) {
    if !CURRENT_YIELDER.get().is_null() {
        wait_for(until);
    }
}

pub(super) fn wait_for<F: Future>(until: F) -> F::Output {
    let runs = CURRENT_YIELDER.get();
    assert!(!runs.is_null(), "only a simulated thread may wait");
    let mut output = None;
    {
        let waits = pin!(async { output = Some(until.await) });
        let waits: Pin<&mut dyn Future<Output = ()>> = waits;
        // SAFETY: the future is unpinned only to get a pointer to it, and is never moved. It lives on this coroutine's
        // stack, and is polled only while the coroutine is suspended below. So the pointer is not used after its end.
        let waits: Wait =
            unsafe { std::mem::transmute(Pin::into_inner_unchecked(waits) as *mut dyn Future<Output = ()>) };
        // SAFETY: the yielder lives as long as its coroutine, on whose stack this runs.
        unsafe { &*runs }.suspend(waits);
        CURRENT_YIELDER.set(runs);
    }
    output.expect("a coroutine resumes only after its future has completed")
}

/// Waits for a notification with the lock released. Returns whether the time limit was reached first.
pub(super) fn listen<T>(signal: &Notify, guard: &mut MutexGuard<'_, T>, most: Option<Duration>) -> bool {
    let mut notified = pin!(signal.notified());
    notified.as_mut().enable();
    MutexGuard::unlocked(guard, || match most {
        None => {
            wait_for(notified);
            false
        }
        Some(most) => wait_for(async { tokio::time::timeout(most, notified).await.is_err() }),
    })
}
