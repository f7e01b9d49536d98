//! The error of a script is true about what has happened.

use super::*;
use crate::{Code, ErrorDetails, ErrorKind, Reason, ScriptError};

async fn failure(store: &Store, script: &str) -> ScriptError {
    let script = format!("USE shop.orders; {script}").into();
    let result = store.engine.execute(by(Subject::Anonymous), script, Parameters::new());
    result.await.unwrap_err()
}

#[tokio::test]
async fn an_error_says_which_statements_have_taken_effect() {
    let store = Store::with_topic().await;
    for (script, statement, results, is_partly_applied) in [
        ("nonsense", None, 0, false),
        ("READ FROM plain; INFO FOR STORE; CREATE typo = {}", Some(3), 3, false),
        ("CREATE plain = {}; CREATE typo = {}", Some(2), 2, true),
        ("READ FROM plain FOR CONSUMER 'r'; CREATE typo = {}", Some(2), 2, true),
        ("READ FROM plain FOR CONSUMER 'r'; CREATE typo = {}", Some(2), 2, false),
        ("BEGIN; DEFINE TOPIC a; DEFINE TOPIC a; COMMIT", Some(3), 1, false),
        ("BEGIN; DEFINE TOPIC a; CANCEL; CREATE a = {}", Some(4), 4, false),
        ("BEGIN; DEFINE TOPIC a; COMMIT; DEFINE TOPIC a", Some(4), 4, true),
    ] {
        let error = failure(&store, script).await;
        assert_eq!(
            (error.statement, error.results.len(), error.is_partly_applied),
            (statement, results, is_partly_applied),
            "{script}"
        );
        assert_eq!(error.to_string().ends_with("have taken effect"), is_partly_applied);
    }
}

#[test]
fn a_script_that_has_changed_something_invites_no_retry() {
    for kind in [ErrorKind::NoLeader("no leader".into()), ErrorKind::AboveQuota] {
        let mut error = ScriptError::from(kind.clone());
        assert_eq!(error.code(), kind.code());
        error.is_partly_applied = true;
        assert_eq!(
            (error.code(), ErrorDetails::from(&error).reason),
            (Code::Unknown, Reason::Other)
        );
        let partial = kind.after(format_args!("1 of 2 partitions were trimmed"));
        assert_eq!(partial.code(), Code::Unknown);
        assert!(!partial.to_string().contains("not done"), "{partial}");
    }
}

#[tokio::test]
async fn an_error_shortens_a_huge_name() {
    let store = Store::with_topic().await;
    let huge = "ü".repeat(20_000);
    for script in [
        format!("INFO FOR GROUP '{huge}'"),
        format!("ACK plain FOR CONSUMER 'g' AT '{huge}'"),
        format!("CREATE plain = {{ '{huge}': 1, '{huge}': 2 }}"),
        format!("CREATE plain = {{ a: ${} }}", "p".repeat(20_000)),
    ] {
        let error = failure(&store, &script).await.to_string();
        assert!(error.len() < 2100, "{} bytes", error.len());
    }
}
