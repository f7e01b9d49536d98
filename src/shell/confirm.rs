//! Asks for confirmation before the interactive shell drops a topic with records.

use super::Shell;
use super::store::StoreError;
use ql::ast::{Declaration, Info, Statement};

impl Shell {
    /// Returns a confirmation question for each topic that the script drops. Topics that are missing or empty need
    /// none.
    pub(super) fn questions(&self, script: &str) -> Vec<String> {
        let parameters = ql::parse_parameters((*self.parameters).clone());
        let statements = parameters.and_then(|parameters| ql::parse(script, &parameters));
        let mut selection = self.selected.prefix();
        let mut questions = Vec::new();
        for located in statements.unwrap_or_default() {
            match located.statement {
                statement @ Statement::Use { .. } => selection += &format!("{statement}; "),
                Statement::Declare(Declaration::DropTopic(topic)) => {
                    let contents = match self
                        .info(&format!("{selection}{}", Statement::Info(Info::Topic(topic.clone()))))
                        .map(|info| messages(&info))
                    {
                        Ok(Some(0)) => continue,
                        Err(StoreError::Failed(why)) if why.contains("does not exist") => continue,
                        Ok(Some(1)) => "its 1 message".to_owned(),
                        Ok(Some(count)) => format!("its {count} messages"),
                        Ok(None) | Err(_) => "all its messages".to_owned(),
                    };
                    questions.push(format!("Drop {topic} and {contents}? [y/N] "));
                }
                _ => {}
            }
        }
        questions
    }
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
