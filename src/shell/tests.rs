//! Scripts on a local store and over HTTP, with a fake engine that records its input.

use super::*;
use auth::{Auth, AuthConfig, Caller, Origin, Subject, Surface};
use bytes::Bytes;
use cluster::catalog::ObjectKind;
use connections::PortLimits;
use http_api::{NotReadyReason, Server};
use parking_lot::Mutex;
use ql::ast::{Declaration, Statement};
use ql::exec::{Execution, Outcome, Scripts};
use ql::{ErrorKind, Parameters, parse_bytes};
use std::sync::Arc;
use tls::Acceptor;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

/// A fake engine that returns the source text of each INFO statement, and refuses DROP TOPIC.
#[derive(Default)]
struct Fake {
    scripts: Mutex<Vec<String>>,
    /// A namespace that does not exist.
    dropped: Mutex<Option<String>>,
}

impl Scripts for Fake {
    fn execute(&self, caller: Caller, script: Bytes, parameters: Parameters) -> Execution<'_> {
        Box::pin(async move {
            caller.reservation.try_reserve(1 << 20).map_err(ErrorKind::from)?;
            self.scripts.lock().push(String::from_utf8_lossy(&script).into_owned());
            let response = |located: ql::ast::LocatedStatement| match located.statement {
                Statement::Info(_) => Ok(Outcome::Value(located.statement.to_string().into())),
                Statement::Declare(Declaration::DropTopic(name)) => {
                    Err(ErrorKind::InvalidValue(format!("{} is not a topic", name.plain())).at(located.span))
                }
                Statement::Use { namespace, .. } if namespace.is_some() && namespace == *self.dropped.lock() => {
                    let kind = ObjectKind::Namespace;
                    let name = namespace.unwrap_or_default();
                    Err(ErrorKind::Unknown { kind, name }.at(located.span))
                }
                _ => Ok(Outcome::Done),
            };
            let outcomes = parse_bytes(&script, &parameters)?.into_iter().map(response);
            Ok(outcomes.collect::<Result<_, ql::Error>>()?)
        })
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap()
}

fn open_store() -> Arc<Auth> {
    let runtime = runtime();
    let store = runtime.block_on(broker::testing::store::Store::new());
    let catalog = store.broker.catalog().clone();
    Arc::new(Auth::new(catalog, AuthConfig::default()))
}

/// A local and a remote store with the same engine.
fn stores(runtime: &Runtime, fake: &Arc<Fake>, stop: &CancellationToken) -> [ScriptTarget; 2] {
    let auth = open_store();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let _entered = runtime.enter();
    let server = Server::start(
        listener,
        Acceptor::plain(),
        PortLimits::default(),
        NotReadyReason::default(),
    );
    server.set_ready(
        fake.clone(),
        auth,
        Default::default(),
        Arc::new(|_| Ok(None)),
        Vec::new(),
        Vec::new(),
    );
    let stop = stop.clone();
    runtime.spawn(async move {
        stop.cancelled().await;
        server.port.stop().await;
    });
    let local = ScriptTarget::Local {
        path: "data".into(),
        scripts: fake.clone(),
        caller: Caller::new(
            Subject::LocalShell,
            Origin {
                surface: Surface::Shell,
                remote: None,
            },
        ),
        runtime: runtime.handle().clone(),
    };
    [local, remote(&address)]
}

fn remote(address: &str) -> ScriptTarget {
    ScriptTarget::Remote(Arc::new(Remote::new(address, None, None).unwrap()))
}

fn run(shell: &mut Shell, script: &str) -> (ShellOutcome, String, String) {
    let mut out = Vec::new();
    let mut errors = Vec::new();
    let ending = shell.once(script, &mut out, &mut errors);
    (
        ending,
        String::from_utf8(out).unwrap(),
        String::from_utf8(errors).unwrap(),
    )
}

#[test]
fn the_scripts_of_a_local_shell_do_not_share_a_reservation() {
    let runtime = runtime();
    let [local, _] = stores(&runtime, &Arc::default(), &CancellationToken::new());
    let mut shell = Shell::new(local, []);
    for _ in 0..1000 {
        assert_eq!(run(&mut shell, "INFO FOR NODE").0, ShellOutcome::Done);
    }
}

#[test]
fn a_local_store_and_a_node_respond_alike() {
    let runtime = runtime();
    let fake = Arc::default();
    let stop = CancellationToken::new();
    for store in stores(&runtime, &fake, &stop) {
        let mut shell = Shell::new(store, [("g".to_owned(), "'a b'".to_owned())]);
        let (ending, out, _) = run(&mut shell, "INFO FOR GROUP $g; USE NAMESPACE n; INFO FOR NODE");
        assert_eq!(
            (ending, out.as_str()),
            (ShellOutcome::Done, "'INFO FOR GROUP \\'a b\\''\n'INFO FOR NODE'\n")
        );
        let (ending, out, errors) = run(&mut shell, "DROP TOPIC é");
        assert_eq!((ending, out.as_str()), (ShellOutcome::Failed, ""));
        assert_eq!(errors, "expected TessariQL, found 'é' (at 11..13)\n");
        let (ending, _, errors) = run(&mut shell, "INFO FOR NODE; DROP TOPIC t;");
        assert_eq!(
            (ending, errors.as_str()),
            (ShellOutcome::Failed, "t is not a topic (at 15..27)\n")
        );
    }
    stop.cancel();
}

#[test]
fn the_selection_of_use_lasts_until_its_target_is_dropped() {
    let runtime = runtime();
    let fake = Arc::<Fake>::default();
    let stop = CancellationToken::new();
    let [local, _] = stores(&runtime, &fake, &stop);
    let mut shell = Shell::new(local, []);
    for (script, sent_next) in [
        ("USE NAMESPACE a", "USE NAMESPACE a; "),
        ("USE DATABASE d;", "USE NAMESPACE a DATABASE d; "),
        ("USE NAMESPACE broken broken", "USE NAMESPACE a DATABASE d; "),
        (
            "DROP DATABASE other; DROP NAMESPACE other",
            "USE NAMESPACE a DATABASE d; ",
        ),
        ("DROP DATABASE d", "USE NAMESPACE a; "),
        ("USE NAMESPACE b DATABASE e", "USE NAMESPACE b DATABASE e; "),
        ("USE NAMESPACE c", "USE NAMESPACE c; "),
        ("DROP NAMESPACE c", ""),
        ("USE DATABASE d", "USE DATABASE d; "),
        ("DROP DATABASE d", ""),
    ] {
        run(&mut shell, script);
        assert_eq!(shell.selected.prefix(), sent_next, "{script}");
    }
    run(&mut shell, "USE NAMESPACE z");
    run(&mut shell, "INFO FOR NODE");
    assert_eq!(fake.scripts.lock().last().unwrap(), "USE NAMESPACE z; INFO FOR NODE");
    stop.cancel();
}

#[test]
fn a_selection_that_another_client_dropped_fails_one_script_only() {
    let runtime = runtime();
    let fake = Arc::<Fake>::default();
    let stop = CancellationToken::new();
    for store in stores(&runtime, &fake, &stop) {
        *fake.dropped.lock() = None;
        let mut shell = Shell::new(store, []);
        run(&mut shell, "USE NAMESPACE a DATABASE d");
        *fake.dropped.lock() = Some("a".to_owned());
        let (ending, out, errors) = run(&mut shell, "INFO FOR NODE");
        assert_eq!((ending, out.as_str()), (ShellOutcome::Failed, ""));
        assert_eq!(
            errors,
            "the namespace a does not exist; nothing was run, and the selection of USE has ended\n"
        );
        assert_eq!(run(&mut shell, "USE NAMESPACE b; INFO FOR NODE").0, ShellOutcome::Done);
        assert_eq!(shell.selected.prefix(), "USE NAMESPACE b; ");
    }
    stop.cancel();
}

#[test]
fn an_address_without_a_node_is_unusable() {
    let free = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let mut shell = Shell::new(remote(&free.to_string()), []);
    let (ending, _, errors) = run(&mut shell, "INFO FOR NODE");
    assert_eq!(ending, ShellOutcome::Unusable);
    assert!(errors.starts_with(&free.to_string()), "{errors}");
    assert_eq!(ending as u8, 2);
}

#[test]
fn a_wrong_parameter_is_named() {
    let runtime = runtime();
    let fake = Arc::default();
    let stop = CancellationToken::new();
    for store in stores(&runtime, &fake, &stop) {
        let mut shell = Shell::new(store, [("n".to_owned(), "3 4".to_owned())]);
        let (ending, _, errors) = run(&mut shell, "INFO FOR NODE");
        assert_eq!(ending, ShellOutcome::Failed);
        assert!(errors.starts_with("the parameter $n: "), "{errors}");
    }
    stop.cancel();
}
