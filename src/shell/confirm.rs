//! Asks for confirmation before a command at a terminal deletes messages or committed offsets.

use super::Shell;
use super::admin::is_compacted;
use ql::Reason::{UnknownDatabase, UnknownNamespace, UnknownTopic};
use ql::ast::{Declaration, Info, Statement, TrimTopic};

impl Shell {
    /// Returns a confirmation question for each deletion in the script. Dropping a missing or empty topic needs none.
    pub(super) fn questions(&self, script: &str) -> Vec<String> {
        let parameters = ql::parse_parameters(self.parameters.clone());
        let statements = parameters.and_then(|parameters| ql::parse(script, &parameters));
        let mut selection = self.selected.prefix();
        let mut questions = Vec::new();
        for located in statements.unwrap_or_default() {
            match located.statement {
                statement @ Statement::Use { .. } => selection += &format!("{statement}; "),
                Statement::Declare(Declaration::DropTopic(topic)) => {
                    let info = self.info(&format!("{selection}{}", Statement::Info(Info::Topic(topic.clone()))));
                    let contents = match info.map(|info| (messages(&info), is_compacted(&info))) {
                        Ok((Some(0), _)) => continue,
                        Err(error) if matches!(error.reason(), UnknownNamespace | UnknownDatabase | UnknownTopic) => {
                            continue;
                        }
                        Ok((Some(1), _)) => "its 1 message".to_owned(),
                        Ok((Some(count), false)) => format!("its {count} messages"),
                        Ok((Some(count), true)) => format!("up to {count} messages"),
                        Ok((None, _)) | Err(_) => "all its messages".to_owned(),
                    };
                    questions.push(format!("Drop {topic} and {contents}? [y/N] "));
                }
                Statement::Trim(trim) if !trim.preview => {
                    let topic = trim.topic.clone();
                    let preview = Statement::Trim(TrimTopic { preview: true, ..trim });
                    let amount = match self.info(&format!("{selection}{preview}")).map(|rows| deleted(&rows)) {
                        Ok(Some(1)) => "1 message".to_owned(),
                        Ok(Some(count)) => format!("{count} messages"),
                        Ok(None) | Err(_) => "messages".to_owned(),
                    };
                    questions.push(format!("Delete {amount} of {topic}? [y/N] "));
                }
                Statement::DropGroup(group) => {
                    questions.push(format!("Drop the group {group:?} and its offsets? [y/N] "));
                }
                Statement::DropOffsets { group, topic } => {
                    questions.push(format!("Drop the offsets of the group {group:?} in {topic}? [y/N] "));
                }
                _ => {}
            }
        }
        questions
    }
}

/// The number of messages that TRIM TOPIC deletes, computed from its result.
fn deleted(rows: &ql::Value) -> Option<i64> {
    let counts = rows.items().iter().map(|row| match row.field("deleted") {
        ql::Value::Int(count) => Some(*count),
        _ => None,
    });
    counts.sum()
}

/// The topic's message count, computed from the result of INFO FOR TOPIC. `None` if a partition has no leader.
fn messages(info: &ql::Value) -> Option<i64> {
    let counts =
        info.field("each")
            .items()
            .iter()
            .map(|partition| match (partition.field("first"), partition.field("last")) {
                (ql::Value::Int(first), ql::Value::Int(last)) => Some(last - first + 1),
                _ => None,
            });
    counts.sum()
}
