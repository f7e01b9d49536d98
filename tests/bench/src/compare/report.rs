//! Results as Markdown tables.

use super::subject::Kind;
use super::workloads::{Figure, Workload};
use crate::meter::median;
use crate::warm_up::NOT_WARM;
use serde_json::Value;

/// The key under which a round records how many cores the other subjects used meanwhile.
pub const OTHERS: &str = "other_subjects_cores";

/// The rounds of one subject in one workload.
pub struct Series {
    /// The subject.
    pub kind: Kind,
    /// The discarded rounds.
    pub warm_up: Vec<Value>,
    /// Whether a bound ended the warm-up while the subject still improved.
    pub hit_bound: bool,
    /// The measured rounds.
    pub measured: Vec<Value>,
    /// Why the subject did not finish the workload.
    pub error: Option<String>,
}

impl Series {
    /// A series without rounds.
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            warm_up: Vec::new(),
            hit_bound: false,
            measured: Vec::new(),
            error: None,
        }
    }

    /// The median of the measured rounds. `None` after a failure.
    pub fn median(&self, figure: &Figure) -> Option<f64> {
        median(figure.values(&self.measured)).filter(|_| self.error.is_none())
    }
}

/// One workload and the series of the subjects that ran it.
pub type Outcome = (&'static Workload, Vec<Series>);

/// Prints the medians, and the ratio of the first subject's to each other's.
pub fn print_medians(kinds: &[Kind], outcomes: &[Outcome]) {
    let Some((first, others)) = kinds.split_first() else {
        return;
    };
    let mut header = vec!["workload".to_owned(), "figure".to_owned()];
    header.extend(kinds.iter().map(|kind| kind.title().to_owned()));
    header.extend(
        others
            .iter()
            .map(|kind| format!("{} / {}", first.title(), kind.title())),
    );
    print_header(&header);
    for (workload, all) in outcomes {
        let series = |kind: &Kind| all.iter().find(|series| series.kind == *kind);
        for (n, figure) in workload.figures.iter().enumerate() {
            let value = |kind: &Kind| series(kind)?.median(figure);
            let title = if n == 0 { workload.title } else { "" };
            let mut row = vec![title.to_owned(), figure.label.to_owned()];
            row.extend(kinds.iter().map(|kind| match (series(kind), value(kind)) {
                (None, _) => "not run".to_owned(),
                (_, None) => "failed".to_owned(),
                (Some(series), Some(value)) if series.hit_bound => number(value, figure.digits) + NOT_WARM,
                (_, Some(value)) => number(value, figure.digits),
            }));
            let ratio = |kind: &Kind| Some(number(value(first)? / value(kind)?, 2));
            row.extend(others.iter().map(|kind| ratio(kind).unwrap_or_default()));
            print_row(&row);
        }
    }
}

/// Prints how far the medians can be trusted: the warm-up, the spread, and the load from the idle subjects.
pub fn print_rounds(outcomes: &[Outcome]) {
    let header = [
        "workload",
        "subject",
        "warm-up rounds",
        "first of them",
        "measured rounds",
        "idle subjects, cores",
    ];
    print_header(&header.map(String::from));
    for (workload, all) in outcomes {
        let figure = &workload.figures[0];
        let show = |rounds: &[Value]| -> Vec<String> {
            figure
                .values(rounds)
                .into_iter()
                .map(|value| number(value, figure.digits))
                .collect()
        };
        for series in all {
            let bound = if series.hit_bound { ", bound hit" } else { "" };
            let others = median(
                series
                    .measured
                    .iter()
                    .filter_map(|round| round[OTHERS].as_f64())
                    .collect(),
            );
            print_row(&[
                format!("{}: {}", workload.title, figure.label),
                series.kind.title().to_owned(),
                format!("{}{bound}", series.warm_up.len()),
                show(&series.warm_up).into_iter().next().unwrap_or_default(),
                match &series.error {
                    Some(error) => format!("failed: {}", error.replace('\n', " ")),
                    None => show(&series.measured).join(" / "),
                },
                others.map(|cores| number(cores, 2)).unwrap_or_default(),
            ]);
        }
    }
}

/// Begins a table.
pub fn print_header(cells: &[String]) {
    println!();
    print_row(cells);
    println!("|{}", "---|".repeat(cells.len()));
}

/// Prints one row of a table.
pub fn print_row(cells: &[String]) {
    println!("| {} |", cells.join(" | "));
}

/// A number that is not negative, with commas between the thousands.
pub fn number(value: f64, digits: usize) -> String {
    let mut text = format!("{value:.digits$}");
    let mut at = text.find('.').unwrap_or(text.len());
    while at > 3 {
        at -= 3;
        text.insert(at, ',');
    }
    text
}
