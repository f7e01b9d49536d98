//! Decides when a JVM has stopped getting faster.
//!
//! The figures alone can't show that. Rounds differ by a fifth, and on busy cores a JVM stays on a plateau for many
//! rounds while its JIT compiler works off a queue. So the compiler must have become idle, too.

use crate::meter::{median, stat_seconds};
use std::fs;
use std::time::{Duration, Instant};

/// The default limit of a warm-up. Three brokers on two cores need minutes.
pub const LIMIT_SECONDS: u64 = 600;
/// The mark of a figure whose warm-up did not finish.
pub const NOT_WARM: &str = " †";
/// The fewest rounds that are judged. A longer warm-up is judged by its last third, because the gains become slower.
const MIN_WINDOW: usize = 3;
/// The last rounds improve if their median is better than that of the rounds before them by this factor.
const GAIN: f64 = 1.03;
/// JIT compilers that use fewer cores than this, all together, count as idle.
const IDLE_CORES: f64 = 0.05;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Improving,
    Warm,
    /// The limit has passed while the JVM still improved.
    TimedOut,
}

struct Round {
    speed: f64,
    cpu: f64,
    /// The seconds from the start of the warm-up to the round's end.
    ended: f64,
    /// The CPU seconds of the JIT compilers up to then.
    compiled: f64,
}

/// The rounds that some JVMs have had for one workload.
pub struct WarmUp {
    pids: Vec<u32>,
    start: Instant,
    limit: Duration,
    rounds: Vec<Round>,
}

impl WarmUp {
    pub fn new(pids: &[u32], limit: Duration) -> Self {
        Self {
            pids: pids.to_vec(),
            start: Instant::now(),
            limit,
            rounds: Vec::new(),
        }
    }

    /// Adds a round that has just ended. A higher `speed` is better. `cpu` is the CPU time for a fixed amount of work,
    /// which still falls when the disk or the client limits the speed.
    pub fn add(&mut self, speed: f64, cpu: f64) -> State {
        self.rounds.push(Round {
            speed,
            cpu,
            ended: self.start.elapsed().as_secs_f64(),
            compiled: compiler_seconds(&self.pids).unwrap_or(0.0),
        });
        if is_warm(&self.rounds) {
            State::Warm
        } else if self.start.elapsed() >= self.limit {
            State::TimedOut
        } else {
            State::Improving
        }
    }
}

fn is_warm(rounds: &[Round]) -> bool {
    let window = MIN_WINDOW.max(rounds.len() / 3);
    let mut windows = rounds.rchunks(window);
    let last = windows.next().unwrap_or_default();
    let earlier = windows.next().unwrap_or_default();
    let Some((before, after)) = earlier.last().zip(last.last()) else {
        return false;
    };
    let improves = |score: fn(&Round) -> f64| {
        let typical = |rounds: &[Round]| median(rounds.iter().map(score).collect()).unwrap_or(0.0);
        typical(last) > typical(earlier) * GAIN
    };
    // The sum falls when a compiler thread ends, which hides the work of the others.
    let compiles = (after.compiled - before.compiled).abs() > IDLE_CORES * (after.ended - before.ended);
    !compiles && !improves(|round| round.speed) && !improves(|round| 1.0 / round.cpu)
}

/// The CPU seconds of HotSpot's compiler threads in these processes. `None` if none of them is a JVM.
pub fn compiler_seconds(pids: &[u32]) -> Option<f64> {
    const UTIME: usize = 14;
    let tasks = pids
        .iter()
        .filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok());
    let stats = tasks
        .flatten()
        .filter_map(|task| fs::read_to_string(task.ok()?.path().join("stat")).ok());
    let compilers = stats.filter(|stat| stat.contains(" CompilerThre"));
    compilers
        .filter_map(|stat| stat_seconds(&stat, UTIME))
        .reduce(|a, b| a + b)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each round takes a second, in which the compiler uses `cores`.
    fn warm(speeds: &[u32], cpu: &[u32], cores: f64) -> bool {
        let round = |(number, (speed, cpu)): (u32, (&u32, &u32))| Round {
            speed: (*speed).into(),
            cpu: (*cpu).into(),
            ended: number.into(),
            compiled: f64::from(number) * cores,
        };
        is_warm(&Vec::from_iter((1..).zip(speeds.iter().zip(cpu)).map(round)))
    }

    #[test]
    fn a_jvm_is_warm_once_its_last_rounds_are_no_better_than_those_before() {
        assert!(!warm(&[200; 3], &[1; 3], 0.0));
        assert!(!warm(&[100, 200, 200, 190], &[1; 4], 0.0));
        assert!(warm(&[100, 200, 200, 190, 205, 200], &[1; 6], 0.01));
    }

    #[test]
    fn a_plateau_is_not_warm_while_the_compiler_works() {
        assert!(!warm(&[100; 9], &[1; 9], 0.3));
    }

    #[test]
    fn a_lucky_round_does_not_hide_later_gains() {
        assert!(!warm(&[100, 160, 110, 120, 135, 150], &[1; 6], 0.0));
    }

    #[test]
    fn slow_steady_gains_and_falling_cpu_time_count_as_improvement() {
        assert!(!warm(&Vec::from_iter(100..130), &[1; 30], 0.0));
        assert!(!warm(&[100; 4], &[9, 8, 7, 7], 0.0));
    }
}
