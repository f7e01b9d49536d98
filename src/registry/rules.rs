//! The rules of Confluent's data contracts. Serializers execute them, and this crate does not. So it must not read or
//! write a record that a rule would change, as the encryption of a field does.

use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RuleSet {
    domain_rules: Option<Vec<Rule>>,
    encoding_rules: Option<Vec<Rule>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Rule {
    name: Option<String>,
    /// `TRANSFORM`, or `CONDITION` for a rule that only checks a record.
    kind: Option<String>,
    /// The rule's executor, such as `ENCRYPT` or `CEL_FIELD`.
    #[serde(rename = "type")]
    executor: Option<String>,
    /// `WRITE`, `READ` or `WRITEREAD`.
    mode: Option<String>,
    disabled: Option<bool>,
}

/// What is done with a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Read,
    Write,
}

impl RuleSet {
    /// Fails if a rule changes the records that are read or written.
    pub fn check(&self, direction: Direction) -> Result<(), String> {
        for rule in [&self.domain_rules, &self.encoding_rules]
            .into_iter()
            .flatten()
            .flatten()
        {
            let executor = rule.executor.as_deref().unwrap_or_default();
            let encrypts = executor.starts_with("ENCRYPT");
            let applies = match (rule.mode.as_deref(), direction) {
                (Some("READ"), Direction::Write) => false,
                (Some("WRITE"), Direction::Read) => encrypts,
                _ => true,
            };
            if applies && rule.disabled != Some(true) && (encrypts || rule.kind.as_deref() != Some("CONDITION")) {
                return Err(format!(
                    "its rule {} of type {executor} changes the records, and only Confluent's clients execute it",
                    rule.name.as_deref().unwrap_or_default()
                ));
            }
        }
        Ok(())
    }
}
