//! Decides when a JVM is warm.

use super::workloads::{CPU, Figure};
use serde_json::Value;

/// So many rounds in a row must bring no improvement. One or two may be slow by chance.
const PATIENCE: usize = 3;
/// A round is an improvement if it is better than all earlier rounds by this factor.
const GAIN: f64 = 1.05;

/// Whether neither the figure nor the CPU time has improved in the last rounds. The CPU time counts because it includes
/// the JIT compiler's, and still falls when the disk or the client limits the figure.
pub fn is_warm(figure: &Figure, rounds: &[Value]) -> bool {
    rounds.len() > PATIENCE && !improves(figure, rounds) && !improves(&CPU, rounds)
}

fn improves(figure: &Figure, rounds: &[Value]) -> bool {
    let score = |value: f64| if figure.higher_is_better() { value } else { 1.0 / value };
    let best = |rounds: &[Value]| figure.values(rounds).into_iter().map(score).fold(0.0, f64::max);
    let (earlier, last) = rounds.split_at(rounds.len() - PATIENCE);
    best(last) > best(earlier) * GAIN
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::workloads::THROUGHPUT;
    use serde_json::json;

    fn warm(rates: &[u32], cpu: &[u32]) -> bool {
        let round = |(rate, cpu)| json!({ "mb_s": rate, "broker_cpu_s": cpu });
        is_warm(&THROUGHPUT, &rates.iter().zip(cpu).map(round).collect::<Vec<_>>())
    }

    #[test]
    fn a_broker_is_warm_after_three_rounds_without_improvement() {
        assert!(!warm(&[100, 200, 200, 190], &[1; 4]));
        assert!(warm(&[100, 200, 200, 190, 205], &[1; 5]));
    }

    #[test]
    fn slow_steady_gains_and_falling_cpu_time_count_as_improvement() {
        assert!(!warm(&[100, 103, 106, 109], &[1; 4]));
        assert!(!warm(&[100; 4], &[9, 9, 9, 7]));
    }
}
