//! Plans that move clocks back and forth by days, on one member and on all.

use rand::RngExt;
use rand::rngs::StdRng;

/// No clock is off by more days than this.
pub const MAX_DAYS: i64 = 15;
const PHASES: usize = 8;

/// A few seconds in which each clock is off by a fixed number of days.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockPhase {
    /// Days that the clocks of the majority are ahead.
    pub days: i64,
    /// A node whose clock differs, and the days that it is ahead.
    pub outlier: Option<(usize, i64)>,
    /// A node that is killed and started again as the phase begins.
    pub restarts: Option<usize>,
}

pub(super) fn draw(r: &mut StdRng, nodes: usize) -> Vec<ClockPhase> {
    let outlier = r.random_range(0..nodes);
    let days = |r: &mut StdRng| r.random_range(-MAX_DAYS..=MAX_DAYS);
    let phase = |_| ClockPhase {
        days: if r.random_bool(0.7) { days(r) } else { 0 },
        outlier: r.random_bool(0.5).then(|| (outlier, days(r))),
        restarts: r.random_bool(0.3).then(|| r.random_range(0..nodes)),
    };
    (0..PHASES).map(phase).collect()
}
