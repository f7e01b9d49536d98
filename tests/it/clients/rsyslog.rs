//! Debian's rsyslog as a log shipper that takes the topic from each line.

use super::record::Consume;
use super::stock::Client;
use harness::daemon::Daemon;
use harness::install::unpacked;
use harness::process::Process;
use std::fs;
use std::process::Command;

/// rsyslog, and its dependencies that a minimal system lacks.
const PACKAGES: [&str; 6] = [
    "rsyslog",
    "rsyslog-kafka",
    "libestr0",
    "libfastjson4",
    "librdkafka1",
    "libsasl2-2",
];

/// rsyslog asks for all its topics in one Metadata request, so it delivers nothing if that request fails as a whole.
#[test]
#[ignore = "needs apt"]
fn a_line_whose_topic_is_not_utf8_does_not_stop_the_other_lines() {
    let node = Process::start(&["--kafka-plain-names", "--kafka-auto-create"]);
    let root = unpacked(&PACKAGES);
    let libraries = root.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH));
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::write(path("lines"), b"caf\xe9 lost\ngood one\ncaf\xe9 lost\ngood two\n").unwrap();
    let configuration = format!(
        r#"global(workDirectory={:?})
        module(load="imfile")
        module(load="omkafka")
        template(name="topic" type="string" string="%msg:F,32:1%")
        template(name="value" type="string" string="%msg:F,32:2%")
        input(type="imfile" file={:?} tag="lines" ruleset="ship")
        ruleset(name="ship") {{
            action(type="omkafka" broker={:?} dynaTopic="on" topic="topic" template="value")
        }}"#,
        directory.path(),
        path("lines"),
        node.bootstrap(),
    );
    fs::write(path("rsyslog.conf"), configuration).unwrap();
    let mut command = Command::new(root.join("usr/sbin/rsyslogd"));
    command
        .env("LD_LIBRARY_PATH", &libraries)
        .env("RSYSLOG_MODDIR", libraries.join("rsyslog/"))
        .args(["-n", "-iNONE", "-f"])
        .arg(path("rsyslog.conf"));
    let mut rsyslog = Daemon::spawn(&mut command, &path("log")).unwrap();
    let has_arrived = || node.try_script("READ FROM good").1.contains("position: 2");
    rsyslog.until_ready(has_arrived).unwrap();

    let good = Consume {
        topic: "good".to_owned(),
        counts: vec![2],
    };
    let read = Client::RdKafka.consume(&node.bootstrap(), &[good]).remove(0).records;
    let values: Vec<_> = read.iter().map(|read| read.record.value.as_deref()).collect();
    assert_eq!(values, [Some("one"), Some("two")]);
}
