//! The rates of several comparisons as a bar chart in SVG: a column for each comparison, and a row for each workload.

use super::report::{Outcome, number};
use super::subject::Kind;

const MARGIN: usize = 16;
const PANEL_WIDTH: usize = 420;
/// The length of the longest bar of a workload. The subject's name stands before a bar, and its figure after it.
const BAR_WIDTH: f64 = 230.0;
const NAME_WIDTH: usize = 110;
const LINE_HEIGHT: usize = 17;

/// Draws each workload that has a rate. Each has its own scale, because their units differ. A JVM that was still
/// getting faster has no bar.
pub fn draw(panels: &[(&str, Vec<Outcome>)]) -> String {
    let mut shapes = Vec::new();
    let mut height = 0;
    for (column, (title, outcomes)) in panels.iter().enumerate() {
        let x = MARGIN + column * PANEL_WIDTH;
        let mut y = MARGIN + LINE_HEIGHT;
        shapes.push(format!(
            r#"<text x="{x}" y="{y}" font-size="16" font-weight="bold">On the {title}</text>"#
        ));
        for outcome in outcomes {
            y = draw_workload(outcome, x, y, &mut shapes);
        }
        height = height.max(y + MARGIN);
    }
    let width = 2 * MARGIN + panels.len() * PANEL_WIDTH;
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}"
font-family="sans-serif" font-size="12">
<rect width="100%" height="100%" fill="white"/>
{}
</svg>
"#,
        shapes.join("\n")
    )
}

/// Draws below the line at `y`, and returns the position of its own last line.
fn draw_workload((workload, all): &Outcome, x: usize, mut y: usize, shapes: &mut Vec<String>) -> usize {
    let Some(figure) = workload.figures.iter().find(|figure| figure.higher_is_better()) else {
        return y;
    };
    let rates = Vec::from_iter(
        all.iter()
            .filter(|series| !series.hit_bound)
            .filter_map(|series| Some((series.kind, series.median(figure)?))),
    );
    let highest = rates.iter().map(|(_, rate)| *rate).fold(f64::MIN_POSITIVE, f64::max);
    y += 3 * LINE_HEIGHT / 2;
    shapes.push(format!(
        r#"<text x="{x}" y="{y}" font-weight="bold">{} ({})</text>"#,
        workload.title, figure.label
    ));
    for (kind, rate) in rates {
        y += LINE_HEIGHT;
        let left = x + NAME_WIDTH;
        let length = (BAR_WIDTH * rate / highest).ceil() as usize;
        shapes.extend([
            format!(r#"<text x="{x}" y="{y}">{}</text>"#, kind.title()),
            format!(
                r#"<rect x="{left}" y="{}" width="{length}" height="13" fill="{}"/>"#,
                y - 11,
                colour(kind)
            ),
            format!(
                r#"<text x="{}" y="{y}">{}</text>"#,
                left + length + 6,
                number(rate, figure.digits)
            ),
        ]);
    }
    y
}

fn colour(kind: Kind) -> &'static str {
    match kind {
        Kind::Tessaridb => "#1769c2",
        Kind::Baseline => "#8fb8e6",
        Kind::Kafka => "#c4c8cc",
        Kind::KafkaSync => "#5f666d",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::report::Series;
    use crate::compare::workloads::WORKLOADS;
    use serde_json::json;

    #[test]
    fn bars_show_the_median_rates_of_warm_subjects_in_proportion() {
        let series = |kind, rates: [u32; 3]| Series {
            measured: rates.map(|rate| json!({ "records_s": rate })).into(),
            ..Series::new(kind)
        };
        let mut all = vec![series(Kind::Tessaridb, [1, 500, 900]), series(Kind::Kafka, [1000; 3])];
        all.push(Series {
            hit_bound: true,
            ..series(Kind::KafkaSync, [2000; 3])
        });
        let chart = draw(&[("local disk", vec![(&WORKLOADS[0], all)])]);
        for part in [r#"width="115""#, ">500<", r#"width="230""#, ">1,000<"] {
            assert!(chart.contains(part), "{part}: {chart}");
        }
    }
}
