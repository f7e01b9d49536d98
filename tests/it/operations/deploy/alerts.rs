//! Tests the alert rules with Prometheus' own tool. `src/metrics/lib.rs` checks the names of the metrics.

use super::{file, output, text};
use crate::support::docs::anchors;
use harness::install::unpacked;
use std::process::Command;

#[test]
#[ignore = "needs apt"]
fn each_alert_fires_when_it_should() {
    let promtool = unpacked(&["prometheus"]).join("usr/bin/promtool");
    let tests = file("tests/deploy/alerts.yml");
    output(Command::new(promtool).args(["test", "rules"]).arg(tests));
}

#[test]
fn each_alert_links_to_a_section_that_explains_it() {
    let alerts = text("deploy/alerts.yml");
    let docs = text("docs/operate/operations.md");
    let anchors = anchors(&docs);
    let rules: Vec<&str> = alerts.split("- alert: ").skip(1).collect();
    assert!(rules.len() > 10, "{}", rules.len());
    for rule in rules {
        let name = rule.lines().next().unwrap_or_default();
        let link = rule.split("runbook: docs/operate/operations.md#").nth(1);
        let link = link.and_then(|rest| rest.lines().next());
        assert!(
            link.is_some_and(|link| anchors.iter().any(|anchor| anchor == link)),
            "{name}: {link:?}"
        );
        assert!(docs.contains(&format!("`{name}`")), "{name} is not explained");
    }
}
