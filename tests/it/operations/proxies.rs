//! `HTTP_PROXY` gets nothing that is meant for this machine.

use harness::process::Process;
use harness::program::piped;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

/// Starts a server that gives this response to each request. Returns its URL, and the first lines of its requests.
fn server(status: u16, body: &'static str) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            // A request that is cancelled may leave a connection without any line.
            let Some(first) = head.into_iter().next() else { continue };
            let _ = sender.send(first);
            let length = body.len();
            let _ = write!(
                stream,
                "HTTP/1.1 {status} \r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
            );
        }
    });
    (url, requests)
}

#[test]
fn a_proxy_gets_no_request_for_loopback_or_for_credentials() {
    const KEYS: &str = r#"{"AccessKeyId":"a","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;
    let token = tempfile::NamedTempFile::new().unwrap();
    let (credentials, asked) = server(200, KEYS);
    let (bucket, direct) = server(403, "");
    // Only the proxy ever sees the second name.
    for (endpoint, is_proxied) in [(&*bucket, false), ("http://bucket.invalid", true)] {
        let (proxy, proxied) = server(403, "");
        let environment = [
            ("HTTP_PROXY", &*proxy.replace("//", "//user:hunter2@")),
            ("NO_PROXY", "elsewhere.invalid"),
            ("AWS_ENDPOINT", endpoint),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &credentials),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.path().to_str().unwrap()),
        ];
        let node = Process::start_in(&["--bucket", "s3://name/prefix"], &environment);
        assert_ne!(node.try_script("ALTER STORE BACKUP").0, 200);
        let script = ["--at", &format!("127.0.0.1:{}", node.http), "-e", "INFO FOR STORE"];
        piped(
            Command::new(harness::paths::broker()).envs(environment).args(script),
            b"",
        );
        assert!(asked.try_iter().count() > 0);
        assert_eq!(direct.try_iter().count() == 0, is_proxied);
        let proxied = Vec::from_iter(proxied.try_iter());
        assert_eq!(!proxied.is_empty(), is_proxied);
        assert!(proxied.iter().all(|line| line.contains(endpoint)), "{proxied:?}");
        let log = node.until_logged("may go through a proxy");
        assert!(
            log.contains(&proxy["http://".len()..]) && !node.log().contains("hunter2"),
            "{log}"
        );
    }
}
