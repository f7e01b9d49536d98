//! Runs TessariQL statements, as a person types them into the shell.

use crate::endpoints::{Endpoints, Life};
use crate::node::ProcessPhase;
use auth::{Caller, Origin, Subject, Surface};
use ql::exec::{Outcome, Scripts};
use ql::{Code, Value};

/// Why a statement has no result.
#[derive(Clone, Debug)]
pub struct StatementError {
    pub message: String,
    /// Whether the store has refused the statement for good. Otherwise it may have taken effect, or succeed later.
    pub is_final: bool,
    /// Whether the statement may have taken effect.
    pub is_unknown: bool,
}

/// Runs a script once on a member, and returns the value of its last statement.
pub async fn execute(endpoints: &Endpoints, node: usize, script: &str) -> Result<Value, StatementError> {
    let result = outcome(endpoints, node, script).await.map(|outcome| match outcome {
        Outcome::Value(value) => value,
        _ => Value::None,
    });
    let shown = result.as_ref().map(Value::to_string).map_err(|error| &error.message);
    endpoints
        .history
        .note(format_args!("operator: at {node}, {script}: {shown:?}"));
    result
}

/// Runs a script once on a member, and returns the outcome of its last statement.
pub async fn outcome(endpoints: &Endpoints, node: usize, script: &str) -> Result<Outcome, StatementError> {
    let text = script.to_owned();
    let response = endpoints.ask(node, move |life: Life| async move {
        let node = life.node();
        let engine = node.engine.as_ref().filter(|_| node.phase() == ProcessPhase::Serving)?;
        let origin = Origin {
            surface: Surface::Http,
            remote: None,
        };
        let caller = Caller::new(Subject::Anonymous, origin);
        Some(engine.execute(caller, text.into(), Default::default()).await)
    });
    match response.await {
        Ok(Some(Ok(mut outcomes))) => Ok(outcomes.pop().unwrap_or(Outcome::Done)),
        Ok(Some(Err(error))) => Err(StatementError {
            message: error.to_string(),
            is_final: !matches!(error.code(), Code::Retry | Code::Unknown | Code::Unavailable),
            is_unknown: error.code() == Code::Unknown,
        }),
        lost => Err(StatementError {
            message: "no response".to_owned(),
            is_final: false,
            is_unknown: lost.is_err(),
        }),
    }
}

/// Repeats a script on any member, until its result is final.
pub async fn complete(endpoints: &Endpoints, script: &str) -> Result<Value, StatementError> {
    loop {
        match execute(endpoints, endpoints.some(), script).await {
            Err(error) if !error.is_final => endpoints.pause(300).await,
            result => return result,
        }
    }
}
