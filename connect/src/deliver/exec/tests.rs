use super::*;
use crate::deliver::Failure;
use crate::event::Event;
use futures::future::join_all;
use std::assert_matches;

fn event(id: &str) -> Payload {
    Payload::from(Event {
        id: id.into(),
        source: "/kafka/c/t".into(),
        traceparent: String::new(),
        body: format!("{{\"id\":\"{id}\"}}").into(),
        schema: None,
    })
}

fn shell(script: &str) -> ExecRun {
    ExecRun::new(
        vec!["sh".into(), "-c".into(), script.into()],
        Duration::from_secs(20),
        None,
    )
}

#[tokio::test]
async fn responses_may_come_in_any_order() {
    let run = shell(
        r#"read a; read b; echo "${b%\}},\"status\":200,\"run\":\"second\"}"; echo "${a%\}},\"status\":422,\"error\":\"no\"}""#,
    );
    let event_1 = event("1");
    let event_2 = event("2");
    let (first, second) = tokio::join!(deliver(&run, &event_1), deliver(&run, &event_2));
    assert_eq!(
        first,
        Verdict::Refused(Failure {
            status: Some(422),
            reason: "422 Unprocessable Entity: no".into(),
            retry_after: None
        })
    );
    assert_eq!(
        second,
        Verdict::Accepted {
            run: Some("second".into())
        }
    );
}

#[tokio::test]
async fn a_command_that_ended_is_started_again() {
    let run = shell(r#"read a; echo "${a%\}},\"status\":202}"; read b; exit 3"#);
    assert_eq!(deliver(&run, &event("1")).await, Verdict::Accepted { run: None });
    assert_eq!(deliver(&run, &event("2")).await, Verdict::Accepted { run: None });
}

#[tokio::test]
async fn a_command_that_cannot_be_started_is_a_wrong_configuration() {
    let run = ExecRun::new(vec!["/no/such/command".into()], Duration::from_secs(5), None);
    assert_matches!(deliver(&run, &event("1")).await, Verdict::Misconfigured(_));
}

#[tokio::test]
async fn a_line_that_repeats_the_event_accepts_nothing() {
    let run = shell(r#"read a; echo "$a"; exit 1"#);
    assert_matches!(deliver(&run, &event("1")).await, Verdict::Failed(f) if f.reason.contains("exit status: 1"));
}

#[tokio::test]
async fn messages_of_a_command_may_hold_any_bytes() {
    let script = r#"read a; printf '\377\376\n' >&2; echo "${a%\}},\"status\":202}""#;
    let command = vec!["sh".into(), "-c".into(), script.into()];
    let run = ExecRun::new(command, Duration::from_secs(20), Some(Terminal::default()));
    assert_eq!(deliver(&run, &event("1")).await, Verdict::Accepted { run: None });
}

#[tokio::test]
async fn a_command_that_hangs_is_started_again() {
    let script = r#"[ -e "$0" ] && { read a; echo "${a%\}},\"status\":202}"; }; touch "$0"; exec sleep 1000"#;
    let directory = tempfile::tempdir().unwrap();
    let mark = directory.path().join("mark").to_str().unwrap().to_owned();
    let command = vec!["sh".into(), "-c".into(), script.into(), mark];
    let run = ExecRun::new(command, Duration::from_millis(300), None);
    while deliver(&run, &event("1")).await != (Verdict::Accepted { run: None }) {}
}

fn push(waiting: &mut PendingEvents, id: &str, now: Instant) -> oneshot::Receiver<Result<Verdict, Interrupted>> {
    let (reply, outcome) = oneshot::channel();
    waiting.push(id.into(), reply, now);
    outcome
}

/// A shell script that accepts events one at a time, and runs the command `before` for each.
fn serial(before: &str) -> String {
    format!(r#"while read a; do {before}; echo "${{a%\}}}},\"status\":202}}"; done"#)
}

#[tokio::test]
async fn a_crash_is_blamed_only_on_the_event_that_causes_it() {
    let run = shell(&serial("case $a in *bad*) exit 1; esac"));
    let events = ["1", "bad 1", "2", "3", "bad 2", "4"].map(event);
    let verdicts = join_all(events.iter().map(|event| deliver(&run, event))).await;
    for (event, verdict) in events.iter().zip(verdicts) {
        if event.id.contains("bad") {
            assert!(matches!(verdict, Verdict::Failed(_)), "{verdict:?}")
        } else {
            assert_eq!(verdict, Verdict::Accepted { run: None })
        }
    }
}

#[test]
fn the_wait_behind_earlier_events_does_not_count_towards_the_timeout() {
    let start = Instant::now();
    let timeout = Duration::from_secs(10);
    let mut waiting = PendingEvents::default();
    let [_, mut second, _] = ["1", "2", "3"].map(|id| push(&mut waiting, id, start));
    waiting.respond("1", Verdict::Accepted { run: None }, start + timeout / 2);
    waiting.respond("3", Verdict::Accepted { run: None }, start + timeout);
    assert!(!waiting.expire(timeout, start + timeout));
    assert!(second.try_recv().is_err());
    assert!(
        !waiting.expire(timeout, start + timeout * 3 / 2),
        "the process responds to other events"
    );
    assert_matches!(second.try_recv(), Ok(Ok(Verdict::Failed(_))));
}

#[tokio::test]
async fn a_command_does_not_go_on_with_events_that_were_cut_off() {
    let run =
        shell(r#"while read a; do case $a in *slow*) continue; esac; echo "${a%\}},\"status\":202,\"run\":$$}"; done"#);
    let slow = event("slow");
    let quick = event("quick");
    let process = tokio::select! {
        biased;
        verdict = deliver(&run, &slow) => panic!("{verdict:?}"),
        verdict = deliver(&run, &quick) => verdict,
    };
    // Yield, so that the supervisor on this thread notices the cancelled delivery.
    tokio::task::yield_now().await;
    assert_ne!(deliver(&run, &quick).await, process);
}

#[test]
fn a_hang_is_blamed_on_none_of_several_events() {
    let mut waiting = PendingEvents::default();
    let start = Instant::now();
    let outcomes = ["1", "2"].map(|id| push(&mut waiting, id, start));
    assert!(waiting.expire(EXIT_TIMEOUT, start + EXIT_TIMEOUT));
    waiting.end("hangs");
    for mut outcome in outcomes {
        assert_matches!(outcome.try_recv(), Ok(Err(Interrupted)));
    }
}

#[tokio::test]
async fn run_and_error_of_a_verdict_may_be_any_json() {
    let run = shell(r#"read a; echo '{"id":"1","status":202,"run":7,"error":null}'"#);
    assert_eq!(
        deliver(&run, &event("1")).await,
        Verdict::Accepted { run: Some("7".into()) }
    );
}

#[tokio::test]
async fn a_command_can_clean_up_after_its_last_event() {
    let directory = tempfile::tempdir().unwrap();
    let mark = directory.path().join("mark");
    let run = shell(&format!("{}; echo bye && : > '{}'", serial(":"), mark.display()));
    deliver(&run, &event("1")).await;
    run.close().await;
    assert!(mark.exists());
}

#[tokio::test]
async fn a_last_message_without_a_line_end_is_printed() {
    let mut lines = Vec::new();
    forward(&b"first\nlast"[..], |line| lines.push(line.to_owned())).await;
    assert_eq!(lines, ["first", "last"]);
}

async fn deliver(run: &ExecRun, event: &Payload) -> Verdict {
    run.deliver(event, &Gate::default()).await
}
