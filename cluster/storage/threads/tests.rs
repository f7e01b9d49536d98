//! Simulated threads.

use super::*;
use parking_lot::Mutex;
use std::sync::Arc;

/// Runs a test on its own simulating thread.
fn simulated<T: Send + 'static>(test: impl FnOnce() -> T + Send + 'static) -> T {
    let run = std::thread::spawn(|| {
        simulate();
        test()
    });
    run.join().unwrap()
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
}

#[test]
fn threads_that_wait_for_each_other_run_on_one_thread_in_simulated_time() {
    let order = simulated(|| {
        let order = Arc::new(Mutex::new(Vec::new()));
        let seen = order.clone();
        runtime().block_on(async move {
            let signal = Arc::new(WakeSignal::default());
            let ready = Arc::new(Mutex::new(false));
            let here = std::thread::current().id();
            let waits = {
                let signal = signal.clone();
                let ready = ready.clone();
                let seen = seen.clone();
                spawn("waits", move || {
                    assert_eq!(std::thread::current().id(), here);
                    let mut ready = ready.lock();
                    while !*ready {
                        signal.wait(&mut ready);
                    }
                    seen.lock().push("rung");
                })
            };
            let rings = {
                let seen = seen.clone();
                blocking(move || {
                    sleep(Duration::from_secs(3600));
                    seen.lock().push("slept");
                    *ready.lock() = true;
                    signal.notify_all();
                    let response = wait(&Handle::current(), async {
                        tokio::time::sleep(Duration::from_secs(60)).await;
                        7
                    });
                    assert!(waits.unwrap().join());
                    response
                })
            };
            assert_eq!(rings.await.unwrap(), 7);
        });
        Arc::try_unwrap(order).unwrap().into_inner()
    });
    assert_eq!(order, ["slept", "rung"]);
}

#[test]
fn a_thread_that_is_dropped_while_it_waits_drops_what_it_has() {
    let has = Arc::new(());
    let left = simulated({
        let has = has.clone();
        move || {
            let runtime = runtime();
            let kept = has.clone();
            runtime.block_on(async move {
                spawn("waits", move || {
                    sleep(Duration::from_secs(3600));
                    drop(kept);
                })
                .unwrap();
                tokio::time::sleep(Duration::from_secs(1)).await;
            });
            drop(runtime);
            Arc::strong_count(&has)
        }
    });
    assert_eq!(left, 2, "this one's, and the closure's");
}

#[test]
fn a_wait_without_signal_times_out() {
    simulated(|| {
        runtime().block_on(async {
            let over = blocking(|| {
                let lock = Mutex::new(());
                WakeSignal::default().wait_for(&mut lock.lock(), Duration::from_millis(5))
            });
            assert!(over.await.unwrap());
        });
    });
}
