//! Turns the responses of `/metrics` into a table. A metric with labels is printed only once it has a series, so the
//! node and the connector first get work of each kind. A test in `src/metrics` fails if the table still lacks a metric.

use super::{code_list, table};
use crate::resp::wire::Wire;
use crate::support::group_member::{Ledger, Member};
use harness::http::http_get;
use harness::process::Process;
use harness::wait::until_some;
use std::collections::BTreeMap;
use std::sync::Arc;
use tessaridb_connect::observe::{Observer, PartitionState, Snapshot, serve};

/// The label of a histogram's buckets, and one that only some groups have.
const UNLISTED_LABELS: [&str; 2] = ["le", "scope"];

const WORK: &str = "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE shop.orders; \
    DEFINE TOPIC paid; CREATE paid = { id: 1 }; READ FROM paid FOR CONSUMER 'kafka:billing'; \
    DEFINE GROUP 'mailers' ON TOPIC paid ACK DEADLINE 1h; ALTER STORE BACKUP EVERY 1h";

fn scrape_node() -> String {
    let bucket = tempfile::tempdir().expect("a directory");
    let node = Process::start(&["--bucket", &format!("file://{}", bucket.path().display())]);
    node.script(WORK);
    Wire::connect(node.resp).run("PING");
    let ledger = Ledger::new(&node.bootstrap(), "shop.orders.paid");
    let member = Member::start(&ledger, 0, &[("group.id", "reports")]);
    ledger.wait(1);
    let text = until_some("the groups are measured, and the backup has begun", || {
        let (_, text) = node.get("/metrics")?;
        (text.contains("queue_waiting_records{") && text.contains("bucket_requests_total{")).then_some(text)
    });
    member.stop();
    let (_, with_certificate) = Process::start_tls(&[]).get("/metrics").expect("metrics");
    text + &with_certificate
}

fn scrape_connector() -> String {
    let observer = Arc::new(Observer::new("billing", None));
    observer.metrics.accepted();
    observer.metrics.dead_letter("deliver");
    observer.metrics.published(200);
    observer.show(Snapshot {
        partitions: vec![PartitionState {
            topic: "paid".into(),
            partition: 0,
            committed: 0,
            end: Some(0),
            lag: Some(0),
            oldest: None,
            unfinished: 0,
            gap: 0,
            metadata_bytes: 0,
            full: false,
            stuck: false,
        }],
        ..Snapshot::default()
    });
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"));
    let listener = listener.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    runtime.spawn(serve(listener, observer));
    http_get(port, "/metrics").expect("metrics").1
}

/// The names, type, labels and help of the metrics, by name. Metrics that differ only in their names share a row.
fn rows(text: &str) -> Vec<[String; 4]> {
    let mut families = BTreeMap::new();
    for family in text.split("# HELP ").skip(1) {
        let mut lines = family.lines();
        let (name, help) = lines.next().and_then(|line| line.split_once(' ')).expect("a help text");
        let (_, kind) = lines.next().and_then(|line| line.rsplit_once(' ')).expect("a type");
        let (_, pairs) = lines.next().and_then(|line| line.split_once('{')).unwrap_or_default();
        let labels = pairs.split(',').filter_map(|pair| Some(pair.split_once('=')?.0));
        let labels = code_list(labels.filter(|label| !UNLISTED_LABELS.contains(label)));
        let suffix = if kind == "counter" { "_total" } else { "" };
        let cells = [kind.to_owned(), labels, help.trim_end_matches('.').to_owned()];
        families.insert(format!("{name}{suffix}"), cells);
    }
    let mut rows = Vec::<[String; 4]>::new();
    for (name, cells) in families {
        if let Some(row) = rows.iter_mut().find(|row| row[1..] == cells) {
            row[0] += &format!(", `{name}`");
        } else {
            let [kind, labels, help] = cells;
            rows.push([format!("`{name}`"), kind, labels, help]);
        }
    }
    rows
}

pub(super) fn of_node_and_connector() -> String {
    let texts = [scrape_node(), scrape_connector()];
    let all = texts.iter().flat_map(|text| rows(text));
    table(["metric", "type", "labels", "meaning"], all)
}
