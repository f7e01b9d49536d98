//! The results, as one Markdown table.

use super::Row;
use super::side::Side;
use super::trial::Sample;
use crate::compare::report::{self, number};
use crate::meter::median;
use crate::warm_up::NOT_WARM;
use std::path::PathBuf;

/// The measured rounds of one side.
pub struct Series {
    /// As [`Side::number`].
    side: usize,
    pub is_warm: bool,
    pub samples: Vec<Sample>,
}

impl Series {
    pub fn new(side: &Side) -> Self {
        Self {
            side: side.number,
            is_warm: false,
            samples: Vec::new(),
        }
    }
}

/// The name of the program with this index in `--tessaridb`.
pub fn letter(index: usize) -> char {
    ('A'..).nth(index).unwrap_or('?')
}

pub fn print_header(programs: &[PathBuf], seed: u64) {
    println!("Seed {seed}. Rates and CPU times are for one unit. The mark{NOT_WARM} means an unfinished warm-up.\n");
    for (index, program) in programs.iter().enumerate() {
        println!("- {}: {}", letter(index), program.display());
    }
    let mut cells = ["row", "unit", "peer"].map(String::from).to_vec();
    for figure in ["per s", "CPU us"] {
        let letters = (0..programs.len()).map(letter);
        cells.extend(letters.clone().map(|letter| format!("{figure}: {letter}")));
        cells.push("peer".to_owned());
        cells.extend(letters.map(|letter| format!("{letter} / peer")));
    }
    report::print_header(&cells);
}

pub fn print_row(name: &str, row: &Row, all: &[Series], programs: usize) {
    let mark = if all.iter().all(|series| series.is_warm) {
        ""
    } else {
        NOT_WARM
    };
    let mut cells = [name, row.unit, row.peer].map(String::from).to_vec();
    for figure in [Sample::rate, Sample::cpu_us] {
        let value = |side: usize| {
            let series = all.iter().find(|series| series.side == side)?;
            median(series.samples.iter().map(figure).collect())
        };
        let absolute = |side| value(side).map(|value| number(value, if value < 100.0 { 2 } else { 0 }));
        let ratio = |side| Some(number(value(side)? / value(0).filter(|peer| *peer > 0.0)?, 2) + mark);
        let figures = (1..=programs).chain([0]).map(absolute);
        cells.extend(figures.chain((1..=programs).map(ratio)).map(Option::unwrap_or_default));
    }
    report::print_row(&cells);
}
