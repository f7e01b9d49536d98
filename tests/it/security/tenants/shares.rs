//! Each database has a share of the connections, the waits and the state of queues.

use super::*;
use crate::support::requests;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use harness::connection::Connection;
use harness::wait::{TIMEOUT, until_some};
use std::io::Write;

/// The users of the database `shop.db`.
const GREEDY: [&str; 2] = ["ada", "bob"];
/// A user of the same namespace, and one of another.
const OTHERS: [&str; 2] = ["neighbour", "stranger"];

fn teams(arguments: &[&str]) -> SharedStore {
    node::descriptors::raise().expect("more descriptors");
    let store = SharedStore::start(arguments);
    for (user, database) in GREEDY
        .iter()
        .chain(&OTHERS)
        .zip(["shop.db", "shop.db", "shop.other", "legacy.db"])
    {
        store.user(user, &format!("ON {database} ROLE editor"));
    }
    store
}

/// A Kafka connection, if the node serves it after its authentication.
fn try_kafka(store: &SharedStore, user: &str) -> Option<Connection> {
    let mut kafka = Connection::open(([127, 0, 0, 1], store.node.kafka).into(), TIMEOUT).ok()?;
    let handshake = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
    let token = SaslAuthenticateRequest::default().with_auth_bytes(format!("\0{user}\0{PASSWORD}").into());
    kafka.send(ApiKey::SaslHandshake, 1, &handshake).ok()?;
    kafka.receive_frame(TIMEOUT).ok()?;
    kafka.send(ApiKey::SaslAuthenticate, 2, &token).ok()?;
    kafka.receive_frame(TIMEOUT).ok()?;
    let sent = kafka.send(ApiKey::Metadata, 9, &MetadataRequest::default()).ok()?;
    kafka
        .receive::<MetadataResponse>(ApiKey::Metadata, 9, sent, TIMEOUT)
        .ok()??;
    Some(kafka)
}

/// Checks a port that takes 60 connections.
fn assert_connections_are_shared<C>(port: u16, connect: impl Fn(&str) -> Option<C>) {
    let leaked: Vec<C> = GREEDY.into_iter().cycle().map_while(&connect).collect();
    assert!(leaked.len() >= 50, "a single team gets only {}", leaked.len());
    let _silent: Vec<_> = (0..20).map(|_| TcpStream::connect(("127.0.0.1", port))).collect();
    let _first = OTHERS.map(|user| connect(user).expect("capacity for another team"));
    // These are more than the leak has left.
    let _more: Vec<C> = (0..11)
        .map(|_| until_some("leaked connections make way", || connect("stranger")))
        .collect();
}

#[test]
fn leaked_kafka_connections_lock_no_other_team_out() {
    let store = teams(&["--max-connections", "60"]);
    assert_connections_are_shared(store.node.kafka, |user| try_kafka(&store, user));
}

#[test]
fn leaked_redis_connections_lock_no_other_team_of_their_address_out() {
    let store = teams(&["--max-resp-connections", "80"]);
    assert_connections_are_shared(store.node.resp, |user| store.try_redis(user));
}

fn request(user: &str, line: &str, body: &str) -> String {
    let basic = BASE64_STANDARD.encode(format!("{user}:{PASSWORD}"));
    let length = body.len();
    format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {basic}\r\nConnection: close\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    )
}

/// Sends `count` scripts of one team, of which some must be refused. Returns the connections of those that run.
fn flood(store: &SharedStore, script: &str, count: usize) -> Vec<TcpStream> {
    let send = |user| {
        let mut stream = TcpStream::connect(("127.0.0.1", store.node.http)).unwrap();
        stream
            .write_all(request(user, "POST /script", script).as_bytes())
            .unwrap();
        stream.set_nonblocking(true).unwrap();
        stream
    };
    let mut running: Vec<_> = GREEDY.into_iter().cycle().take(count).map(send).collect();
    until("each script runs or is refused", || {
        running.retain(|stream| stream.peek(&mut [0]).is_err());
        let (_, metrics) = harness::http::http(store.node.http, &request("root", "GET /metrics", "")).unwrap();
        running.len() < count && metrics.contains(&format!("\ntessaridb_http_scripts_running {}\n", running.len()))
    });
    running
}

#[track_caller]
fn assert_others_run(store: &SharedStore, script: &str) {
    for user in OTHERS {
        let (status, body) = store.try_as(user, script);
        assert_eq!(status, 200, "{user}: {body}");
    }
}

#[test]
#[ignore = "slow"]
fn a_team_has_five_hundred_waiting_reads_and_leaves_some_to_others() {
    let store = teams(&[]);
    let waiting = flood(&store, "READ FROM t WAIT 30s", 610);
    assert!(waiting.len() >= 500, "{}", waiting.len());
    assert_others_run(&store, "READ FROM t WAIT 500ms");
}

#[test]
fn the_throttled_scripts_of_a_team_leave_slots_to_others() {
    let store = teams(&["--max-http-connections", "120"]);
    store.own(&format!("CREATE shop.db.t = {{ v: '{}' }}", "x".repeat(40_000)));
    for user in GREEDY {
        store.own(&format!("ALTER QUOTA FOR USER {user} READ 1000"));
        assert_eq!(store.try_as(user, "READ FROM t").0, 200);
    }
    let throttled = flood(&store, "READ FROM t", 82);
    assert!(throttled.len() >= 70, "{}", throttled.len());
    assert_others_run(&store, "READ FROM t");
}

#[test]
fn a_team_leaves_fetch_sessions_to_others() {
    let store = teams(&[]);
    let gets_session = |wire: &mut Wire, name| {
        let request = fetch_request(name, uuid::Uuid::nil(), 0, 0).with_session_epoch(0);
        wire.call::<_, FetchResponse>(ApiKey::Fetch, 12, &request).session_id != 0
    };
    let mut greedy = store.wire("ada");
    assert!((0..2000).position(|_| !gets_session(&mut greedy, "shop.db.t")) > Some(800));
    assert!(gets_session(&mut store.wire("neighbour"), "shop.other.t"));
}

#[test]
fn the_queues_of_one_creator_are_charged_to_their_databases() {
    let store = SharedStore::start(&[]);
    store.own("DEFINE TOPIC shop.db.wide PARTITIONS 4000; DEFINE TOPIC shop.other.wide PARTITIONS 4000");
    let define = |topic, number| format!("DEFINE GROUP 'g{number}' ON TOPIC {topic} ACK DEADLINE 1h");
    let mut responses = (0..100).map(|number| store.try_as("root", &define("shop.db.wide", number)));
    let (_, why) = responses.find(|(status, _)| *status != 200).expect("a limit");
    assert!(why.contains("its share"), "{why}");
    store.own(&define("shop.other.wide", 0));
}

#[test]
#[ignore = "slow"]
fn a_team_that_never_acknowledges_stops_no_queue_of_another() {
    let store = teams(&[]);
    // One of these partitions shares its range with `shop.db.t`.
    store.own("DEFINE TOPIC shop.other.jobs PARTITIONS 16");
    let jobs: Vec<_> = (0..16).map(|index| (index, requests::batch(1))).collect();
    requests::produce(&mut store.wire("root"), "shop.other.jobs", &jobs);
    requests::produce(&mut store.wire("root"), "shop.db.t", &[(0, requests::batch(10_000))]);
    let [mut root, mut greedy, mut other] = ["root", "ada", "neighbour"].map(|user| store.try_redis(user).unwrap());
    let mut replies = (0..200).map(|number| {
        root.run(&format!("XGROUP CREATE shop.db.t g{number} 0"));
        greedy.run(&format!("XREADGROUP GROUP g{number} c COUNT 10000 STREAMS shop.db.t >"))
    });
    let refusal = replies.find(|reply| reply.starts_with('-')).expect("a limit");
    assert!(refusal.contains("unfinished records"), "{refusal}");
    store.own("DEFINE GROUP 'g' ON TOPIC shop.other.jobs ACK DEADLINE 1h");
    for index in 0..16 {
        let reply = other.run(&format!("XREADGROUP GROUP g c STREAMS shop.other.jobs/{index} >"));
        assert!(reply.contains("value"), "{index}: {reply}");
    }
}

#[test]
fn incomplete_requests_of_a_database_take_only_its_share_of_the_memory() {
    const FRAME_BYTES: u32 = 64 << 10;
    // Nine sixteenths of the 4 MiB for incomplete requests. One more frame may exceed the limits.
    const FRAMES: u32 = 36;
    let store = teams(&["--max-inflight-bytes", "16777216"]);
    let mut wires: Vec<_> = (0..=FRAMES as usize).map(|n| store.wire(GREEDY[n % 2])).collect();
    for wire in &mut wires {
        wire.raw(&FRAME_BYTES.to_be_bytes());
    }
    let basic = BASE64_STANDARD.encode(format!("root:{PASSWORD}"));
    let request = format!("GET /metrics HTTP/1.0\r\nHost: localhost\r\nAuthorization: Basic {basic}\r\n\r\n");
    let used = || -> u32 {
        let (_, metrics) = harness::http::http(store.node.http, &request).unwrap();
        let series = r#"tessaridb_memory_used_bytes{budget="arriving_requests"} "#;
        let value = metrics.lines().find_map(|line| line.strip_prefix(series));
        value.expect(&metrics).parse().unwrap()
    };
    until("the share is used up", || used() >= FRAMES * FRAME_BYTES);
    assert_served(&mut store.wire("neighbour"), "shop.other.t");
    assert_eq!(used(), FRAMES * FRAME_BYTES);
}
