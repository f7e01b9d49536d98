//! Users, authentication over HTTP and from the shell, and the handling of passwords.

use harness::http::{http, http_get};
use harness::paths;
use harness::process::Process;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

/// These strings appear nowhere else in the tests.
const ROOTS: &str = "Zq7-root-xK4w";
const ADAS: &str = "Zq7-ada-pL9m";
const WRONG: &str = "Zq7-wrong-tR2v";

const FIRST: [(&str, &str); 2] = [
    ("TESSARIDB_INITIAL_USER", "root"),
    ("TESSARIDB_INITIAL_PASSWORD", ROOTS),
];

/// `TESSARIDB_PASSWORD=<password> tessaridb <arguments>`: status, standard output, standard error.
fn shell(arguments: &[&str], password: Option<&str>) -> (Option<i32>, String, String) {
    let mut command = Command::new(paths::broker());
    command.args(arguments).stdin(Stdio::null());
    if let Some(password) = password {
        command.env("TESSARIDB_PASSWORD", password);
    }
    let out = command.output().expect("tessaridb runs");
    (
        out.status.code(),
        String::from_utf8_lossy(&out.stdout).into_owned(),
        String::from_utf8_lossy(&out.stderr).into_owned(),
    )
}

fn at(node: &Process, user: &str, password: &str, script: &str) -> (Option<i32>, String, String) {
    let address = format!("127.0.0.1:{}", node.http);
    shell(&["--at", &address, "--user", user, "-e", script], Some(password))
}

fn done(node: &Process, user: &str, password: &str, script: &str) -> String {
    let (status, out, error) = at(node, user, password, script);
    assert_eq!(status, Some(0), "{script}: {error}");
    out
}

fn refused(node: &Process, user: &str, password: &str, script: &str) -> String {
    let (status, out, error) = at(node, user, password, script);
    assert_eq!((status, out.as_str()), (Some(1), ""), "{script}: {error}");
    error.trim_end().to_owned()
}

/// Finds all files below a directory that contain the text.
fn holding(dir: &Path, text: &str, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            holding(&path, text, found);
        } else {
            let bytes = std::fs::read(&path).expect("a file");
            if bytes.windows(text.len()).any(|window| window == text.as_bytes()) {
                found.push(path.display().to_string());
            }
        }
    }
}

#[test]
fn the_first_owner_comes_from_the_environment_and_closes_the_store() {
    let mut node = Process::start_in(&[], &FIRST);
    let (status, body) = node.try_script("INFO FOR STORE;");
    assert_eq!(status, 401, "{body}");
    assert_eq!(http_get(node.http, "/metrics").map(|response| response.0), Some(401));
    assert_eq!(http_get(node.http, "/health").map(|response| response.0), Some(200));
    assert_eq!(
        done(&node, "root", ROOTS, "INFO FOR USERS;"),
        "[{ name: 'root', role: 'owner' }]\n"
    );
    done(&node, "root", ROOTS, &format!("ALTER USER root SET PASSWORD '{ADAS}';"));
    // The initial user is ignored if the store already has users.
    node.kill();
    node.restart();
    assert_eq!(
        refused(&node, "root", ROOTS, "INFO FOR USERS;"),
        "authentication failed: wrong user name or password"
    );
    done(&node, "root", ADAS, "INFO FOR USERS;");
}

#[test]
fn the_shell_says_how_to_authenticate_to_a_closed_store() {
    let node = Process::start_in(&[], &FIRST);
    let address = format!("127.0.0.1:{}", node.http);
    let (_, _, error) = shell(&["--at", &address, "-e", "INFO FOR STORE"], None);
    assert!(error.contains("--user NAME"), "{error}");
}

#[test]
fn half_a_first_owner_or_a_user_without_password_is_one_sentence_and_status_2() {
    let directory = tempfile::tempdir().unwrap();
    for (name, value) in FIRST {
        let out = Command::new(paths::broker())
            .args(["data", "--serve", "127.0.0.1:0"])
            .current_dir(directory.path())
            .env(name, value)
            .output()
            .expect("tessaridb runs");
        let error = String::from_utf8_lossy(&out.stderr);
        assert_eq!(out.status.code(), Some(2), "{error}");
        assert_eq!(error.trim_end().lines().count(), 1, "one sentence: {error}");
        assert!(
            error.contains("TESSARIDB_INITIAL_") && !error.contains(ROOTS),
            "{error}"
        );
    }
    assert!(!directory.path().join("data").exists(), "nothing was opened");
    let (status, _, error) = shell(&["--at", "127.0.0.1:1", "--user", "ada", "-e", "INFO FOR STORE"], None);
    assert_eq!(status, Some(2));
    assert!(error.contains("TESSARIDB_PASSWORD"), "{error}");
}

#[test]
fn open_connections_need_an_authentication_after_the_first_user() {
    let node = Process::start(&[]);
    let mut stream = TcpStream::connect(("127.0.0.1", node.http)).unwrap();
    let mut ask = || {
        let script = "INFO FOR STORE";
        let request = format!(
            "POST /script HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{script}",
            script.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = [0; 4096];
        let length = stream.read(&mut response).unwrap();
        String::from_utf8_lossy(&response[9..length])
            .split(' ')
            .next()
            .unwrap()
            .to_owned()
    };
    assert_eq!(ask(), "200");
    node.script(&format!("DEFINE USER root ROLE owner PASSWORD '{ROOTS}';"));
    assert_eq!(ask(), "401");
}

#[test]
fn wrong_passwords_make_a_name_wait_also_after_a_crash() {
    let guess = || uuid::Uuid::new_v4().to_string();
    let mut node = Process::start_in(&[], &FIRST);
    // Enough wrong passwords for a delay that outlasts the restart, however slow that is.
    for _ in 0..3 {
        assert_eq!(
            refused(&node, "ada", &guess(), "INFO FOR STORE;"),
            "authentication failed: wrong user name or password"
        );
    }
    let waits = |node: &Process| {
        let mut response = refused(node, "ada", &guess(), "INFO FOR STORE;");
        // If the delay is already over, the next one is longer.
        while response == "authentication failed: wrong user name or password" {
            response = refused(node, "ada", &guess(), "INFO FOR STORE;");
        }
        assert!(
            response.starts_with("too many wrong passwords; try again in "),
            "{response}"
        );
    };
    waits(&node);
    node.kill();
    node.restart();
    let fresh = refused(&node, "bob", &guess(), "INFO FOR STORE;");
    assert_eq!(
        fresh, "authentication failed: wrong user name or password",
        "each name by itself"
    );
    // At most a fourth attempt is checked, if the delay was over. A name without history would have three.
    let responses = [(); 2].map(|()| refused(&node, "ada", &guess(), "INFO FOR STORE;"));
    assert!(
        responses
            .iter()
            .any(|response| response.starts_with("too many wrong passwords")),
        "{responses:?}"
    );
    done(&node, "root", ROOTS, "INFO FOR STORE;");
}

#[test]
fn local_access_needs_a_password_only_for_a_named_user() {
    let mut node = Process::start_in(&[], &FIRST);
    done(
        &node,
        "root",
        ROOTS,
        &format!("DEFINE NAMESPACE shop; DEFINE USER ada ON NAMESPACE shop ROLE viewer PASSWORD '{ADAS}';"),
    );
    assert!(node.terminate().success());
    let data = node.data();
    let data = data.to_str().unwrap();
    let (status, out, error) = shell(
        &[data, "-e", "ALTER USER ada SET ROLE editor; INFO FOR USER ada;"],
        None,
    );
    assert_eq!(status, Some(0), "{error}");
    assert!(out.ends_with("name: 'ada', on: 'shop', role: 'editor' }\n"), "{out}");
    let as_ada = |password, script| shell(&[data, "--user", "ada", "-e", script], Some(password));
    let (status, out, error) = as_ada(ADAS, "DEFINE DATABASE d; INFO FOR STORE;");
    assert_eq!(
        (status, out.contains("namespaces: ['shop']")),
        (Some(0), true),
        "{error}"
    );
    let (status, _, error) = as_ada(ADAS, "DEFINE NAMESPACE n;");
    assert_eq!(status, Some(1));
    assert!(error.starts_with("this is outside the scope of user ada"), "{error}");
    let (status, _, error) = as_ada(WRONG, "INFO FOR STORE;");
    assert_eq!(status, Some(2), "{error}");
    assert!(
        error.contains("authentication failed: wrong user name or password"),
        "{error}"
    );
}

#[test]
#[ignore = "slow"]
fn passwords_are_never_logged_but_their_changes_are() {
    let mut node = Process::start_in(
        &["--log-format", "json", "--log", "debug,openraft=warn,audit=info"],
        &FIRST,
    );
    let mut reported = done(
        &node,
        "root",
        ROOTS,
        &format!(
            "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t;
             DEFINE USER ada ON shop.orders ROLE none PASSWORD '{ADAS}'; GRANT read ON t TO ada; INFO FOR USERS;"
        ),
    );
    for (name, password, script) in [
        ("root", WRONG, "INFO FOR STORE;".to_owned()),
        ("nobody", WRONG, "INFO FOR STORE;".to_owned()),
        ("ada", ADAS, "CREATE t = { a: 1 };".to_owned()),
        ("ada", ADAS, format!("ALTER USER root SET PASSWORD '{WRONG}';")),
        ("root", ROOTS, format!("DEFINE USER ada ROLE owner PASSWORD '{WRONG}';")),
        (
            "root",
            ROOTS,
            format!("DEFINE USER eve ROLE nothing PASSWORD '{WRONG}';"),
        ),
        (
            "root",
            ROOTS,
            format!("DEFINE USER eve ON shop.orders PASSWORD '{WRONG}' ROLE viewer;"),
        ),
        (
            "root",
            ROOTS,
            format!("DEFINE USER eve ROLE viewer PASSHASH '{WRONG}';"),
        ),
        (
            "root",
            ROOTS,
            format!("DEFINE USER eve ROLE viewer PASSWORD '{WRONG}' '{WRONG}';"),
        ),
    ] {
        reported += &refused(&node, name, password, &script);
    }
    for request in [
        "POST /session HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: 0\r\n\
         Authorization: Basic {}\r\n\r\n",
        "GET /metrics HTTP/1.1\r\nHost: h\r\nConnection: close\r\nAuthorization: Basic {}\r\n\r\n",
    ] {
        // `ada:` and her password.
        let request = request.replace("{}", "YWRhOlpxNy1hZGEtcEw5bQ==");
        let (status, body) = http(node.http, &request).expect("a response");
        assert_eq!(status, 200, "{body}");
        reported += &body;
    }
    assert!(
        reported.contains("tessaridb_authentications_total{outcome=\"refused\"} 2"),
        "{reported}"
    );
    assert!(node.terminate().success());
    let log = node.log();
    for secret in [ROOTS, ADAS, WRONG, "$argon2id", "YWRhOlpxNy1h"] {
        assert!(!reported.contains(secret), "{secret} in {reported}");
        assert!(!log.contains(secret), "{secret} in {log}");
    }
    for secret in [ROOTS, ADAS, WRONG] {
        let mut found = Vec::new();
        holding(&node.data(), secret, &mut found);
        assert!(found.is_empty(), "{secret} in {found:?}");
    }
    let lines: Vec<serde_json::Value> = log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let audit = |fields: &[(&str, &str)]| {
        lines
            .iter()
            .any(|line| line["target"] == "audit" && fields.iter().all(|(name, value)| line["fields"][*name] == *value))
    };
    for expected in [
        &[
            ("event", "change"),
            ("surface", "node"),
            ("what", "DEFINE USER root ROLE owner"),
        ][..],
        &[
            ("event", "sign-in"),
            ("user", "root"),
            ("outcome", "good"),
            ("surface", "http"),
        ],
        &[("event", "sign-in"), ("user", "nobody"), ("outcome", "refused")],
        &[
            ("event", "change"),
            ("user", "root"),
            (
                "what",
                "DEFINE USER ada ON DATABASE shop.orders ROLE none PASSWORD '********'",
            ),
        ],
        &[
            ("event", "change"),
            ("user", "root"),
            ("what", "GRANT read ON shop.orders.t TO ada"),
        ],
        &[
            ("event", "refusal"),
            ("user", "ada"),
            ("what", "ada was not granted write on t"),
        ],
    ] {
        assert!(audit(expected), "{expected:?} in {log}");
    }
}
