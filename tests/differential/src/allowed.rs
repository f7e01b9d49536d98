//! The accepted differences, each with its reason. `docs/reference/compatibility.md` is generated from them.

use crate::compare::Difference;
use anyhow::{Context, Result};
use serde::Deserialize;
use std::fs;

/// Why a difference is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// It is part of tessaridb's documented contract.
    Contract,
    /// tessaridb avoids a known problem of brokers or clients that Kafka still has.
    Field,
    /// It is a bug in Kafka.
    KafkaBug,
    /// Kafka's behaviour causes a known problem of clients, but tessaridb does the same.
    AsKafka,
}

/// A group of differences.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Row {
    /// The subject, as a heading.
    pub title: String,
    /// Why it is accepted.
    pub kind: Kind,
    /// The reason, in full sentences.
    pub reason: String,
    /// The differences that it covers. Each pattern must match at least one. Empty: the difference does not show in
    /// responses.
    pub covers: Vec<Pattern>,
    /// Number of covered fields. Any change must be reviewed.
    pub differences: usize,
    /// Whether `--kafka-plain-names` removes them.
    #[serde(default)]
    pub only_without_plain_names: bool,
}

/// Matches differences by their parts. `*` stands for any text; a missing part matches everything.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pattern {
    /// Scenario.
    pub scenario: String,
    /// Step.
    #[serde(default = "any")]
    pub step: String,
    /// Path of the field.
    #[serde(default = "any")]
    pub path: String,
    /// Kafka's value.
    #[serde(default = "any")]
    pub kafka: String,
    /// tessaridb's value.
    #[serde(default = "any")]
    pub ours: String,
}

fn any() -> String {
    "*".to_owned()
}

impl Pattern {
    fn covers(&self, difference: &Difference) -> bool {
        glob(&self.scenario, &difference.scenario)
            && glob(&self.step, &difference.step)
            && glob(&self.path, &difference.path)
            && glob(&self.kafka, &difference.kafka)
            && glob(&self.ours, &difference.ours)
    }
}

/// Whether `text` matches `pattern`. `*` stands for any text.
fn glob(pattern: &str, text: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(text) = text.strip_prefix(head) else {
        return false;
    };
    (0..=text.len())
        .filter(|at| text.is_char_boundary(*at))
        .any(|at| glob(rest, &text[at..]))
}

/// Reads the rows from `differences.json`.
pub fn rows() -> Result<Vec<Row>> {
    let path = crate::directory().join("differences.json");
    let text = fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("in {}", path.display()))
}

/// The result of applying the rows to the differences.
#[derive(Debug, Default)]
pub struct Judgement {
    /// Differences that no row covers.
    pub unexplained: Vec<Difference>,
    /// Patterns without a difference, by the title of their row.
    pub stale: Vec<String>,
    /// Number of differences that each row covers.
    pub covered: Vec<usize>,
    /// Rows that cover another number of differences than they state: title, stated number, covered number.
    pub miscounted: Vec<(String, usize, usize)>,
}

/// Applies `rows` to `differences`. If several rows match, the first one covers the difference, but all count as used.
pub fn judge(rows: &[Row], differences: &[Difference]) -> Judgement {
    let mut judgement = Judgement {
        covered: vec![0; rows.len()],
        ..Judgement::default()
    };
    let mut used: Vec<Vec<bool>> = rows.iter().map(|row| vec![false; row.covers.len()]).collect();
    for difference in differences {
        let mut taken = false;
        for (at, row) in rows.iter().enumerate() {
            for (pattern, used) in row.covers.iter().zip(&mut used[at]) {
                if pattern.covers(difference) {
                    *used = true;
                    if !taken {
                        judgement.covered[at] += 1;
                        taken = true;
                    }
                }
            }
        }
        if !taken {
            judgement.unexplained.push(difference.clone());
        }
    }
    for (row, covered) in rows.iter().zip(&judgement.covered) {
        if row.differences != *covered {
            judgement
                .miscounted
                .push((row.title.clone(), row.differences, *covered));
        }
    }
    for (row, used) in rows.iter().zip(used) {
        for (pattern, used) in row.covers.iter().zip(used) {
            if !used {
                judgement.stale.push(format!("{}: {pattern:?}", row.title));
            }
        }
    }
    judgement
}

/// The start of the document.
const INTRODUCTION: &str = "\
# Differences from Apache Kafka

Unmodified Kafka clients work with tessaridb. This page lists the responses that differ from Apache Kafka 4.4.0, and
[another](kafka-requests.md) the requests and versions that are served.

| feature of Kafka | here |
|---|---|
| produce, fetch, idempotent producers, consumer groups of both protocols, admin clients | yes |
| SASL | PLAIN |
| transactions, streams groups | no |
| automatic topic creation | with `--kafka-auto-create` |
| topic names with dots | with `--kafka-plain-names` |
| [log compaction](../use/compaction.md) | yes |

To find the differences, both servers get the same requests in each served version, and odd values in each field.
Generated ids, times, addresses, leader epochs, the text of errors and the order of elements are not compared.

<!-- Generated from tests/differential/differences.json. CONTRIBUTING.md says how to renew this page. -->
";

/// The text of `docs/reference/compatibility.md` for `rows`.
pub fn document(rows: &[Row]) -> String {
    let mut text = INTRODUCTION.to_owned();
    for (kind, heading) in [
        (Kind::Contract, "Different by design"),
        (Kind::Field, "Stricter than Kafka, to protect producers and consumers"),
        (Kind::KafkaBug, "Bugs in Kafka"),
        (Kind::AsKafka, "The same as Kafka, although clients would need more"),
    ] {
        text += &format!("\n## {heading}\n");
        let chosen = rows.iter().filter(|row| row.kind == kind);
        text.extend(chosen.map(|row| format!("\n**{}.** {}\n", row.title, row.reason)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn difference(step: &str, ours: &str) -> Difference {
        Difference {
            scenario: "s".to_owned(),
            step: step.to_owned(),
            path: "a[0].error_code".to_owned(),
            kafka: "3".to_owned(),
            ours: ours.to_owned(),
        }
    }

    #[test]
    fn rows_and_differences_must_meet() {
        let rows: Vec<Row> = serde_json::from_str(
            r#"[{"title": "t", "kind": "kafka-bug", "reason": "r", "differences": 2, "covers": [
                {"scenario": "s", "step": "v* name", "path": "*.error_code", "kafka": "3", "ours": "17"},
                {"scenario": "other"}]}]"#,
        )
        .unwrap();
        let judged = judge(
            &rows,
            &[
                difference("v1 name", "17"),
                difference("v1 name", "5"),
                difference("v2", "17"),
            ],
        );
        assert_eq!(judged.unexplained, [difference("v1 name", "5"), difference("v2", "17")]);
        assert_eq!(judged.covered, [1]);
        assert_eq!(judged.stale.len(), 1);
        assert_eq!(judged.miscounted, [("t".to_owned(), 2, 1)]);
    }
}
