//! Unmodified tools on a store with plain names and auto-creation, with the settings of docs/use/ecosystem.md.
//!
//! * [`kafka_connect`], [`kafka_streams`], [`mirror_maker`], [`schema_registry`]: one scenario for each tool, with
//!   kills;
//! * [`quickstart`], [`debezium`], [`with_kafka`]: tools with their own sample settings;
//! * [`hosted`]: the connector authenticates to Apache Kafka as to hosted clusters;
//! * [`store`]: a store of one or three members; [`topics`]: creates, writes and reads its topics;
//! * [`worker`]: runs a tool's process.

mod debezium;
mod hosted;
mod kafka_connect;
mod kafka_streams;
mod mirror_maker;
mod quickstart;
mod schema_registry;
mod store;
mod topics;
mod with_kafka;
pub(crate) mod worker;

use std::fmt::Debug;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Deadline for one step. A step may include the start of a JVM and several rebalances on a busy machine.
const DEADLINE: Duration = Duration::from_secs(300);

/// Runs a scenario with stores of this size. Scenarios run one at a time, because their JVMs use much CPU time.
fn run(scenario: fn(usize), members: usize) {
    static RUNNING: Mutex<()> = Mutex::new(());
    let _running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    scenario(members);
}

/// Repeats `observe` until its result meets the condition, and returns that result.
#[track_caller]
fn until<T: Debug>(what: &str, mut observe: impl FnMut() -> T, condition: impl Fn(&T) -> bool) -> T {
    let start = Instant::now();
    loop {
        let observed = observe();
        if condition(&observed) {
            // Shown if the test fails.
            println!("{what}: after {:.1?}", start.elapsed());
            return observed;
        }
        assert!(start.elapsed() < DEADLINE, "timed out: {what}: {observed:?}");
        std::thread::sleep(Duration::from_millis(400));
    }
}

/// Repeats a request until it succeeds with a response that meets the condition.
#[track_caller]
fn until_ok<T: Debug, E: Debug>(what: &str, request: impl FnMut() -> Result<T, E>, condition: impl Fn(&T) -> bool) {
    drop(until(what, request, |result| result.as_ref().is_ok_and(&condition)));
}
