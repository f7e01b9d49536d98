//! Every Redis command pays for its work, needs its permission, and leaves its changes in the audit log.

use super::*;
use crate::resp::wire::ids;
use harness::requests::produce_request;
use record::{BatchBuilder, NewRecord};
use std::collections::BTreeSet;

type Redis = RespWire<TcpStream>;

const NONE: &[&str] = &[];
const READ: &[&str] = &["read"];
const WRITE: &[&str] = &["write"];
const BOTH: &[&str] = &["read", "write"];

/// A command, the quotas that it uses, and its line in the audit log. `ID` stands for the id of the first entry.
pub(super) const COMMANDS: &[(&str, &[&str], Option<&str>)] = &[
    ("PING", NONE, None),
    ("ECHO a", NONE, None),
    ("HELLO 2", NONE, None),
    ("AUTH a", NONE, None),
    ("CLIENT ID", NONE, None),
    ("COMMAND COUNT", NONE, None),
    ("INFO", NONE, None),
    ("SELECT 0", NONE, None),
    ("SCRIPT EXISTS a", NONE, None),
    ("SET a b", NONE, None),
    ("EVALSHA a 0", NONE, None),
    ("EXEC", NONE, None),
    ("DISCARD", NONE, None),
    ("MULTI", NONE, None),
    ("RESET", NONE, None),
    ("QUIT", NONE, None),
    ("EXISTS t", NONE, None),
    ("TYPE t", NONE, None),
    ("XADD t * a 1", WRITE, None),
    ("XADD t MAXLEN 9 * a 1", WRITE, Some("xadd: shop.db.t/0 MAXLEN 9")),
    ("XADD new * a 1", WRITE, Some("xadd: MKSTREAM new")),
    ("XLEN t", READ, None),
    ("XRANGE t - +", READ, None),
    ("XREVRANGE t + -", READ, None),
    ("XREAD STREAMS t 0", READ, None),
    ("XINFO STREAM t", READ, None),
    ("XGROUP CREATE t g 0", BOTH, Some("CREATE shop.db.t/0 g 0")),
    ("XGROUP CREATECONSUMER t g c", BOTH, None),
    ("XREADGROUP GROUP g c STREAMS t >", BOTH, None),
    ("XINFO GROUPS t", READ, None),
    ("XINFO CONSUMERS t g", READ, None),
    ("XPENDING t g", READ, None),
    ("XCLAIM t g c 0 ID JUSTID", BOTH, None),
    ("XAUTOCLAIM t g c 0 0 JUSTID", BOTH, None),
    ("XACK t g ID", WRITE, None),
    ("XCLAIM t g c 0 ID FORCE", BOTH, Some("FORCE shop.db.t/0 g, 1 entries")),
    ("XGROUP SETID t g 0", BOTH, Some("SETID shop.db.t/0 g 0")),
    ("XGROUP DELCONSUMER t g c", BOTH, Some("DELCONSUMER shop.db.t/0 g c")),
    ("XGROUP DESTROY t g", BOTH, Some("DESTROY shop.db.t/0 g")),
    ("XTRIM t MAXLEN 0", BOTH, Some("xtrim: shop.db.t/0 MAXLEN 0")),
];

/// A store with the editor `ada`, and a connection of hers.
fn start() -> (SharedStore, Redis) {
    let mut store = SharedStore::start(&["--kafka-plain-names", "--kafka-auto-create", "--log-format", "json"]);
    store.node.set_user("root", PASSWORD);
    store.user("ada", "ON shop.db ROLE editor");
    let redis = store.try_redis("ada").unwrap();
    (store, redis)
}

fn name(command: &str) -> String {
    command.split(' ').next().unwrap().to_lowercase()
}

fn throttled(store: &SharedStore, quota: &str) -> u64 {
    let series = format!("tessaridb_throttled_requests_total{{quota=\"{quota}\"}}");
    store.node.try_metric(&series).unwrap_or(0)
}

/// Checks the changes that the audit log has of the Redis port.
#[track_caller]
fn assert_audited(store: &SharedStore, expected: &[&str]) {
    store.own("DEFINE TOPIC shop.db.last");
    until("the log is written", || store.node.log().contains("TOPIC shop.db.last"));
    let log = store.node.log();
    let is_change = |line: &&str| line.contains(r#""event":"change""#) && line.contains(r#""what":"x"#);
    let changes: Vec<&str> = log.lines().filter(is_change).collect();
    assert_eq!(changes.len(), expected.len(), "{changes:#?}");
    for (line, what) in changes.iter().zip(expected) {
        assert!(line.contains(what), "{what}: {line}");
    }
}

#[test]
fn every_command_is_charged_and_audited() {
    let (store, mut redis) = start();
    let listed = redis.run("COMMAND LIST");
    let listed: BTreeSet<_> = listed.trim_matches(['[', ']']).split(' ').map(name).collect();
    assert_eq!(listed, COMMANDS.iter().map(|(command, ..)| name(command)).collect());

    let id = redis.run("XADD t * a 1");
    for (rate, (command, quotas, _)) in COMMANDS.iter().enumerate() {
        // A new rate starts a new bucket. Each rate is so low that any work is throttled.
        store.own(&format!("ALTER QUOTA FOR USER ada WRITE {0} READ {0}", rate % 30 + 1));
        let before = [throttled(&store, "read"), throttled(&store, "write")];
        let reply = store
            .try_redis("ada")
            .unwrap()
            .run(&command.replace(" ID", &format!(" {id}")));
        assert!(quotas.is_empty() || !reply.starts_with('-'), "{command}: {reply}");
        for (quota, before) in BOTH.iter().zip(before) {
            let is_charged = throttled(&store, quota) > before;
            let may_look_up = (*quotas == WRITE || command.starts_with("XGROUP")) && *quota == "read";
            assert!(
                may_look_up || is_charged == quotas.contains(quota),
                "{command}: {quota}"
            );
        }
    }
    let lines: Vec<_> = COMMANDS.iter().filter_map(|(.., line)| *line).collect();
    assert_audited(&store, &lines);
}

#[test]
fn a_quota_refuses_exactly_the_commands_that_use_it() {
    let (store, mut redis) = start();
    let large = format!("XADD t * a {}", "x".repeat(5000));
    redis.run(&large);
    for (quota, other, exceed) in [("read", "write", "XRANGE t - +"), ("write", "read", &large)] {
        store.own(&format!("ALTER QUOTA FOR USER ada {quota} 1 {other} NONE"));
        let mut queued = store.try_redis("ada").unwrap();
        assert_eq!([queued.run("MULTI"), queued.run(exceed)], ["+OK", "+QUEUED"]);
        store.try_redis("ada").unwrap().run(exceed);
        assert!(queued.run("EXEC").contains("above its quota"));
        for (command, quotas, _) in COMMANDS {
            let reply = store.try_redis("ada").unwrap().run(command);
            assert_eq!(reply.contains("above its quota"), quotas.contains(&quota), "{command}");
        }
    }
}

#[test]
fn a_throttle_does_not_delay_commands_that_do_not_use_its_quota() {
    let (store, mut redis) = start();
    store.own("ALTER QUOTA FOR USER ada WRITE 100");
    redis.run(&format!("XADD t * a {}", "x".repeat(9000)));
    assert_eq!([redis.run("PING"), redis.run("XLEN t")], ["+PONG", ":1"]);
    // The longest delay would have repaid enough of the debt to admit this write.
    let reply = store.try_redis("ada").unwrap().run("XADD t * a 1");
    assert!(reply.contains("above its quota"), "{reply}");
}

#[test]
fn every_command_on_a_key_needs_a_permission_whether_or_not_the_key_exists() {
    let (store, mut redis) = start();
    let id = redis.run("XADD t * a 1");
    store.user("other", "ON shop.db ROLE none");
    let mut other = store.try_redis("other").unwrap();
    for (command, ..) in COMMANDS.iter().filter(|(command, ..)| command.contains(" t")) {
        let command = command.replace(" ID", &format!(" {id}"));
        let [present, absent] = ["shop.db.t", "shop.db.u"].map(|key| {
            let reply = other.run(&command.replace(" t", &format!(" {key}")));
            reply.replace(key, "KEY")
        });
        assert!(present.starts_with("-NOPERM"), "{command}: {present}");
        assert_eq!(present, absent);
    }
}

#[test]
fn a_command_without_an_effect_writes_nothing() {
    let (store, mut redis) = start();
    let id = redis.run("XADD t * a 1");
    redis.run("XGROUP CREATE t g 0");
    redis.run("XREADGROUP GROUP g c NOACK STREAMS t >");
    let written = || store.node.metric("tessaridb_write_ahead_log_sync_seconds_count");
    let before = written();
    for (command, reply) in [
        ("XACK t g ID", ":0"),
        ("XCLAIM t g c 0 ID", "[]"),
        ("XCLAIM t g c 0 9-9 FORCE", "[]"),
        ("XAUTOCLAIM t g c 0 0", "[0-0 [] []]"),
        ("XREADGROUP GROUP g c STREAMS t >", "*-1"),
        ("XREADGROUP GROUP g c STREAMS t 0", "[[t []]]"),
        ("XGROUP CREATECONSUMER t g c", ":0"),
        ("XGROUP DELCONSUMER t g nobody", ":0"),
        ("XGROUP DESTROY t none", ":0"),
        ("XTRIM t MAXLEN 1", ":0"),
        ("XTRIM t MINID ID", ":0"),
    ] {
        assert_eq!(
            redis.run(&command.replace(" ID", &format!(" {id}"))),
            reply,
            "{command}"
        );
        assert_eq!(written(), before, "{command}");
    }
    assert_audited(&store, &["xgroup: CREATE"]);
    redis.run("XTRIM t MAXLEN 0");
    assert!(written() > before);
}

#[test]
fn each_change_of_a_transaction_and_of_each_user_of_a_connection_is_audited() {
    let (store, mut redis) = start();
    let trim = "XADD shop.db.t MAXLEN 1 * a 1";
    for command in [
        "MULTI",
        trim,
        "XGROUP CREATE t g 0",
        "XGROUP SETID t none 0",
        "XGROUP DESTROY t g",
    ] {
        redis.run(command);
    }
    assert!(redis.run("EXEC").contains("NOGROUP"));
    redis.ask(&["AUTH", "root", PASSWORD]);
    redis.run(trim);
    assert_audited(&store, &["xadd", "CREATE", "DESTROY", r#""user":"root""#]);
}

#[test]
fn a_small_reply_can_not_load_without_limit() {
    const READS: usize = 100;
    let (store, _) = start();
    let mut kafka = store.wire("ada");
    let padded = format!("{{{}}}", " ".repeat(900_000));
    let record = NewRecord {
        timestamp: 1,
        value: Some(padded.as_bytes()),
        ..NewRecord::default()
    };
    let mut batch = BatchBuilder::new();
    batch.push(record).unwrap();
    let request = produce_request(-1, "t", &[(0, batch.build().unwrap())]);
    let _: ProduceResponse = kafka.call(ApiKey::Produce, 9, &request);
    let many = format!("XREAD COUNT 1 STREAMS {}{}", "t ".repeat(READS), ["0"; READS].join(" "));
    assert_eq!(ids(&store.try_redis("ada").unwrap().run(&many)).len(), READS);

    // The nineteenth batch exceeds 16 MiB.
    store.own("ALTER QUOTA FOR USER ada READ 1000");
    assert_eq!(ids(&store.try_redis("ada").unwrap().run(&many)).len(), 19);

    store.own("ALTER QUOTA FOR USER ada READ 1001");
    let mut redis = store.try_redis("ada").unwrap();
    redis.run("MULTI");
    for _ in 0..READS {
        redis.run("XRANGE t - + COUNT 1");
    }
    assert_eq!(ids(&redis.run("EXEC")).len(), 19);
}
