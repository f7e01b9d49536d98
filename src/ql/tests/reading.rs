//! Parsing scripts, and the positions and messages of errors.

use super::super::ast::*;
use super::super::*;
use std::assert_matches;

fn one(script: &str) -> Statement {
    let mut statements = parse(script, &Parameters::new()).unwrap_or_else(|error| panic!("{script}: {error}"));
    assert_eq!(statements.len(), 1, "{script}");
    statements.remove(0).statement
}

fn refusal(script: &str) -> Error {
    match parse(script, &Parameters::new()) {
        Ok(read) => panic!("{script} reads as {read:?}"),
        Err(error) => error,
    }
}

#[test]
fn a_string_may_name_a_character_by_four_hexadecimal_digits() {
    assert_eq!(
        crate::parse_literal(r"'\u001b[\u202E1'").unwrap(),
        "\u{1b}[\u{202e}1".into()
    );
    for source in [r"'\u1b'", r"'\u+01b'", r"'\ud800'", r"'\u000é'", r"'\u"] {
        assert!(crate::parse_literal(source).is_err(), "{source}");
    }
}

#[test]
fn statements_print_in_their_full_form() {
    for (source, printed) in [
        ("use namespace shop", "USE NAMESPACE shop"),
        (
            "USE NAMESPACE shop DATABASE orders;",
            "USE NAMESPACE shop DATABASE orders",
        ),
        ("use shop.orders", "USE NAMESPACE shop DATABASE orders"),
        ("use database orders", "USE DATABASE orders"),
        (
            "DEFINE NAMESPACE IF NOT EXISTS shop",
            "DEFINE NAMESPACE IF NOT EXISTS shop",
        ),
        (
            "define namespace shop acknowledge majority replication factor 3",
            "DEFINE NAMESPACE shop REPLICATION FACTOR 3 ACKNOWLEDGE MAJORITY",
        ),
        (
            "ALTER NAMESPACE shop REPLICATION NONE",
            "ALTER NAMESPACE shop REPLICATION NONE",
        ),
        (
            "DEFINE TOPIC orders max bytes 1048576 RETAIN 7d PARTITIONS 3 BY customer retain bytes 1000",
            "DEFINE TOPIC orders MAX BYTES 1048576 RETAIN 168h PARTITIONS 3 BY customer RETAIN BYTES 1000",
        ),
        ("DEFINE TOPIC t PARTITIONS 12", "DEFINE TOPIC t PARTITIONS 12"),
        ("ALTER TOPIC orders RETAIN NONE", "ALTER TOPIC orders RETAIN NONE"),
        (
            "ALTER TOPIC orders RETAIN BYTES none",
            "ALTER TOPIC orders RETAIN BYTES NONE",
        ),
        ("ALTER TOPIC orders MAX BYTES NONE", "ALTER TOPIC orders MAX BYTES NONE"),
        ("ALTER TOPIC orders PARTITIONS 12", "ALTER TOPIC orders PARTITIONS 12"),
        (
            "CREATE orders = { total: 19.99, customer: \"c-42\" }",
            "CREATE orders = { customer: 'c-42', total: 19.99 }",
        ),
        (
            "INSERT INTO orders (customer, 'two words') VALUES ('a', 1), ('b', -2)",
            "INSERT INTO orders (customer, 'two words') VALUES ('a', 1), ('b', -2)",
        ),
        (
            "read from orders limit 5 after 3 for consumer 'kafka:billing' partition 1",
            "READ FROM orders PARTITION 1 FOR CONSUMER 'kafka:billing' AFTER 3 LIMIT 5",
        ),
        (
            "read from t wait 10s last 10 where VALUE contains 'paid' and Key = 'c-17' since 90m",
            "READ FROM t SINCE 1h30m LAST 10 WHERE key = 'c-17' AND value CONTAINS 'paid' WAIT 10s",
        ),
        (
            "READ FROM t AFTER [3, 0, 7] WHERE key = 0x00ff",
            "READ FROM t AFTER [3, 0, 7] WHERE key = 0x00ff",
        ),
        (
            "READ FROM t SINCE datetime '2026-10-22T13:45:47+02:00'",
            "READ FROM t SINCE datetime '2026-10-22T11:45:47.000Z'",
        ),
        (
            "produce into t { value: '120.00', key: 'c-17', headers: { source: 'web' }, partition: 1 }",
            "PRODUCE INTO t { headers: { source: 'web' }, key: 'c-17', partition: 1, value: '120.00' }",
        ),
        (
            "produce into t batches [[none,0x01]]",
            "PRODUCE INTO t BATCHES [[NONE, 0x01]]",
        ),
        (
            "read offsets from t since 1h for group 'g'",
            "READ OFFSETS FROM t FOR GROUP 'g' SINCE 1h",
        ),
        (
            "read batches from t offsets [[1,2]] wait 1s max bytes 9",
            "READ BATCHES FROM t OFFSETS [[1, 2]] MAX BYTES 9 WAIT 1s",
        ),
        (
            "commit group 'g' on t offsets [[0,none,2]]",
            "COMMIT GROUP 'g' ON t OFFSETS [[0, NONE, 2]]",
        ),
        ("PRODUCE INTO t { key: NONE, headers: {} }", "PRODUCE INTO t {}"),
        (
            "copy group 'a' to 'b','c' to 'd' replace",
            "COPY GROUP 'a' TO 'b', 'c' TO 'd' REPLACE",
        ),
        (
            "reset group 'billing' on shop.orders.payments to time 2h preview",
            "RESET GROUP 'billing' ON shop.orders.payments TO TIME 2h PREVIEW",
        ),
        (
            "RESET GROUP 'billing' ON t PARTITION 3 TO POSITION 0",
            "RESET GROUP 'billing' ON t PARTITION 3 TO POSITION 0",
        ),
        ("info for topics", "INFO FOR TOPICS"),
        ("plan prune", "PLAN PRUNE"),
        (
            "apply 'id' prune drop 'a','b'; define user u role none password $p",
            "APPLY 'id' PRUNE DROP 'a', 'b'; DEFINE USER u ROLE none PASSWORD $p",
        ),
        ("info for queues", "INFO FOR QUEUES"),
        (
            "define group 'g' on topic t in flight 9 dead letter to u deliveries 3 ack deadline 90s",
            "DEFINE GROUP 'g' ON TOPIC t ACK DEADLINE 1m30s DELIVERIES 3 IN FLIGHT 9 DEAD LETTER TO u",
        ),
        (
            "alter group 'g' on topic t partition 1 start at 7",
            "ALTER GROUP 'g' ON TOPIC t PARTITION 1 START AT 7",
        ),
        (
            "alter group 'g' on topic t dead letter to u in flight 2 ack deadline 1s deliveries 3",
            "ALTER GROUP 'g' ON TOPIC t ACK DEADLINE 1s DELIVERIES 3 IN FLIGHT 2 DEAD LETTER TO u",
        ),
        ("drop group 'g' on topic t", "DROP GROUP 'g' ON TOPIC t"),
        ("drop group 'g'", "DROP GROUP 'g'"),
        ("drop offsets for group 'g' on t", "DROP OFFSETS FOR GROUP 'g' ON t"),
        ("trim topic t to latest preview", "TRIM TOPIC t TO LATEST PREVIEW"),
        (
            "trim topic t partition 1 to position 3",
            "TRIM TOPIC t PARTITION 1 TO POSITION 3",
        ),
        ("alter topic t retain 1.5kB", "ALTER TOPIC t RETAIN BYTES 1500"),
        ("create topic = { a: 1KiB }", "CREATE topic = { a: 1024 }"),
        (
            "ack t for consumer 'g' partition 2 at 1,2",
            "ACK t PARTITION 2 FOR CONSUMER 'g' AT 1, 2",
        ),
        (
            "nack t for consumer 'g' at 3 delay 5s",
            "NACK t FOR CONSUMER 'g' AT 3 DELAY 5s",
        ),
        ("INFO FOR GROUPS", "INFO FOR GROUPS"),
        ("INFO FOR HEALTH", "INFO FOR HEALTH"),
        ("info for load", "INFO FOR LOAD"),
        ("info for diagnostics", "INFO FOR DIAGNOSTICS"),
        (
            "READ FROM consumer FOR CONSUMER 'c'",
            "READ FROM consumer FOR CONSUMER 'c'",
        ),
        (
            "DEFINE REPLICA second AT 'db-2.internal:9180'\n CLIENTS AT 'db-2.example:9080' KAFKA AT \
             'db-2.example:9092'\n NODE '9f2c4e1a70bb43d5a1c6e2f480937d55' ROLES serving, coordinating",
            "DEFINE REPLICA second AT 'db-2.internal:9180' CLIENTS AT 'db-2.example:9080' KAFKA AT \
             'db-2.example:9092' NODE '9f2c4e1a70bb43d5a1c6e2f480937d55' ROLES serving, coordinating",
        ),
        (
            "DEFINE REPLICA second KAFKA NONE AT 'db-2.internal:9180' ROLES NONE",
            "DEFINE REPLICA second AT 'db-2.internal:9180' KAFKA NONE ROLES NONE",
        ),
        ("ALTER REPLICA second KAFKA NONE", "ALTER REPLICA second KAFKA NONE"),
        ("ALTER REPLICA second ROLES NONE", "ALTER REPLICA second ROLES NONE"),
        ("ALTER REPLICA second LEADS 2", "ALTER REPLICA second LEADS 2"),
        ("DEFINE NODE ROLES none", "DEFINE NODE ROLES NONE"),
        (
            "DEFINE USER billing ON shop.orders ROLE editor PASSWORD 'secret'",
            "DEFINE USER billing ON DATABASE shop.orders ROLE editor PASSWORD '********'",
        ),
        (
            "GRANT read, write ON orders TO billing",
            "GRANT read, write ON orders TO billing",
        ),
        (
            "REVOKE write ON orders FROM billing",
            "REVOKE write ON orders FROM billing",
        ),
        ("INFO FOR TOPIC topic", "INFO FOR TOPIC topic"),
        ("define topic `payment-events`", "DEFINE TOPIC `payment-events`"),
        ("DROP TOPIC `orders` -- plain", "DROP TOPIC orders"),
        (
            "READ FROM shop.`user`.orders LIMIT 1",
            "READ FROM shop.`user`.orders LIMIT 1",
        ),
        (
            "CREATE `my-shop`.orders.`2026` = {}",
            "CREATE `my-shop`.orders.`2026` = {}",
        ),
        (
            "GRANT read ON shop.orders.orders TO `ada@example.com`",
            "GRANT read ON shop.orders.orders TO `ada@example.com`",
        ),
        (
            "DEFINE TOPIC t PARTITIONS 2 BY `customer-id`",
            "DEFINE TOPIC t PARTITIONS 2 BY 'customer-id'",
        ),
        ("INFO FOR GROUP 'kafka:g'", "INFO FOR GROUP 'kafka:g'"),
    ] {
        assert_eq!(one(source).to_string(), printed);
    }
}

#[test]
fn values_print_as_they_read() {
    for (source, printed) in [
        ("none", "NONE"),
        ("Null", "NULL"),
        ("TRUE", "true"),
        ("-9223372036854775808", "-9223372036854775808"),
        ("1.0", "1.0"),
        ("1e3", "1000.0"),
        ("-2.5E-3", "-0.0025"),
        ("dec 12.340", "dec 12.340"),
        ("dec -1", "dec -1"),
        ("'it\\'s'", "'it\\'s'"),
        ("\"a\\\"\\n\"", "'a\"\\n'"),
        ("0xDEADbeef", "0xdeadbeef"),
        ("0x", "0x"),
        ("7d", "168h"),
        (
            "datetime '2026-10-22T11:45:47.225Z'",
            "datetime '2026-10-22T11:45:47.225Z'",
        ),
        (
            "uuid '9F2C4E1A-70BB-43D5-A1C6-E2F480937D55'",
            "uuid '9f2c4e1a-70bb-43d5-a1c6-e2f480937d55'",
        ),
        ("[1, [], {},]", "[1, [], {}]"),
        (
            "{ value: 0x776562, key: 'source', 'two words': 2, from: NONE }",
            "{ from: NONE, key: 'source', 'two words': 2, value: 0x776562 }",
        ),
        ("-- first\n1 -- then\n", "1"),
    ] {
        let value = parse_literal(source).unwrap_or_else(|error| panic!("{source}: {error}"));
        assert_eq!(value.to_string(), printed, "{source}");
    }
}

#[test]
fn a_hyphen_within_a_name_needs_no_backticks() {
    for (source, printed) in [
        (
            "READ FROM my-shop.orders.page-views-2 LIMIT 1",
            "READ FROM `my-shop`.orders.`page-views-2` LIMIT 1",
        ),
        ("DROP TOPIC drop-user", "DROP TOPIC `drop-user`"),
        ("DROP TOPIC page--views", "DROP TOPIC page"),
        ("DROP TOPIC page-views--old", "DROP TOPIC `page-views`"),
        ("CREATE t = { user-id:-1 }", "CREATE t = { 'user-id': -1 }"),
    ] {
        assert_eq!(one(source).to_string(), printed, "{source}");
    }
}

#[test]
fn refusals_say_what_and_where() {
    for (script, message) in [
        (
            "SELEKT",
            "expected a statement (USE, DEFINE, ALTER, DROP, CREATE, INSERT, READ, INFO, ..), found `SELEKT` (at 0..6)",
        ),
        ("USE", "expected NAMESPACE or DATABASE, found the end (at 3..3)"),
        (
            "USE NAMESPACE from",
            "from is a name only in backticks: `from` (at 14..18)",
        ),
        (
            "READ FROM 2026-events LIMIT 1",
            "2026-events is a name only in backticks: `2026-events` (at 10..21)",
        ),
        (
            "READ FROM events- LIMIT 1",
            "events- is a name only in backticks: `events-` (at 10..17)",
        ),
        (
            "DROP USER ada@example.com",
            "ada@example.com is a name only in backticks: `ada@example.com` (at 10..25)",
        ),
        (
            "DROP TOPIC `a b`",
            "\"a b\" is not a valid name: use 1 to 200 letters, digits, _ and - (for users also . and @) (at 11..16)",
        ),
        ("DROP TOPIC `a\n`", "the name has no closing backtick (at 11..13)"),
        ("DROP TOPIC 'a'", "expected a name, found a string (at 11..14)"),
        (
            "READ FROM a.b.c.d",
            "a topic with two or more dots in its name needs backticks, as in `com.example.orders.v1` (at 10..15)",
        ),
        ("USE NAMESPACE é", "expected TessariQL, found 'é' (at 14..16)"),
        (
            "USE NAMESPACE a USE NAMESPACE b",
            "expected `;`, found `USE` (at 16..19)",
        ),
        (
            "DEFINE TOPIC t RETAIN 1d RETAIN 2d",
            "the clause RETAIN is given twice (at 32..34)",
        ),
        (
            "DEFINE TOPIC t PARTITIONS 0 BY f",
            "0 is not between 1 and 100000 (at 26..27)",
        ),
        (
            "DEFINE TOPIC t RETAIN 7 days",
            "expected a duration (such as 10s or 7d), found a whole number (at 22..23)",
        ),
        ("CREATE t = { a: 1, a: 2 }", "the field a is given twice (at 19..20)"),
        ("CREATE t = 5", "expected an object, found a whole number (at 11..12)"),
        ("CREATE t = { a: $x }", "the parameter $x has no value (at 16..18)"),
        (
            "CREATE t = { a: 'x\\y' }",
            "the escapes of a string are \\n \\t \\r \\0 \\\\ \\' \\\" \\uXXXX (at 18..20)",
        ),
        ("CREATE t = { a: 'x", "the string has no closing quote (at 16..18)"),
        (
            "CREATE t = { a: 1. }",
            "a fraction needs a digit after the dot (at 16..18)",
        ),
        (
            "CREATE t = { a: 0xabc }",
            "bytes are 0x and an even number of hexadecimal digits (at 16..21)",
        ),
        (
            "CREATE t = { a: 9223372036854775808 }",
            "the number is out of range (at 16..35)",
        ),
        ("CREATE t = { a: 1e999 }", "the number is out of range (at 16..21)"),
        (
            "CREATE t = { a: dec 1e5 }",
            "an exact decimal has up to 28 digits and no exponent (at 20..23)",
        ),
        (
            "CREATE t = { a: datetime 'today' }",
            "this is not datetime and an RFC 3339 instant, years 0 to 9999 (at 25..32)",
        ),
        (
            "CREATE orders:'a' = {}",
            "the topic orders is append-only: messages can't be changed, and the store assigns their positions (at \
             13..14)",
        ),
        (
            "DELETE FROM orders:'a'",
            "the topic orders is append-only: messages can't be changed, and the store assigns their positions; \
             did you mean TRIM TOPIC? (at 12..18)",
        ),
        (
            "BEGIN; READ FROM t; COMMIT",
            "only USE and declarations are allowed between BEGIN and COMMIT (at 7..18)",
        ),
        (
            "INSERT INTO t (a, b) VALUES (1)",
            "the row has 1 values for 2 fields (at 29..30)",
        ),
        (
            "INSERT INTO t (a, a) VALUES (1, 2)",
            "the field a is given twice (at 18..19)",
        ),
        (
            "READ FROM t FOR CONSUMER ''",
            "a reader's name cannot be empty (at 25..27)",
        ),
        (
            "DEFINE REPLICA r ROLES serving",
            "expected AT and the member's address, found the end (at 30..30)",
        ),
        ("DEFINE REPLICA r AT 'a:1' ROLES king", "king is not a role (at 32..36)"),
        (
            "DEFINE USER u ROLE owner PASSWORD ''",
            "a password cannot be empty (at 34..36)",
        ),
        (
            "READ FROM t AFTER [1, 'a']",
            "expected a whole number, found a string (at 18..26)",
        ),
        (
            "READ FROM t AFTER 1 SINCE 1h",
            "the clause AFTER or SINCE is given twice (at 26..28)",
        ),
        (
            "READ FROM t SINCE 'today'",
            "expected a datetime or a duration, found a string (at 18..25)",
        ),
        ("READ FROM t WAIT 31s", "WAIT may be at most 30s (at 17..20)"),
        (
            "READ FROM t FOLLOW",
            "only the shell supports FOLLOW; elsewhere, repeat READ with WAIT 10s and with the field `next` of the \
             last response as AFTER [..] (at 12..18)",
        ),
        (
            "PRODUCE INTO t { kee: 1 }",
            "a record has the fields key, value, headers, timestamp and partition, but not kee (at 15..25)",
        ),
        (
            "PRODUCE INTO t { partition: -1 }",
            "-1 is not between 0 and 2147483647 (at 15..32)",
        ),
        ("COMMIT", "there is no BEGIN before this (at 0..6)"),
        ("BEGIN; BEGIN; COMMIT", "BEGIN can't be nested (at 7..12)"),
        (
            "BEGIN; DEFINE DATABASE d",
            "there is no COMMIT or CANCEL for this BEGIN (at 0..5)",
        ),
    ] {
        assert_eq!(refusal(script).to_string(), message, "{script}");
    }
}

#[test]
fn the_nearest_keyword_is_suggested() {
    for (script, meant) in [
        ("RAED FROM t", Some("READ")),
        ("READ FORM t", None),
        ("READ FROM t LIMT 5", Some("LIMIT")),
        ("READ FROM t PARTITION 1 LATS 5", Some("LAST")),
        ("DEFINE TOPIC t PARTITONS 3 BY id", Some("PARTITIONS")),
        ("INFO FOR TOPCS", Some("TOPICS")),
        ("DROP TOPIC t everything", None),
        ("READ FROM t 'LIMIT'", None),
    ] {
        let error = refusal(script);
        assert_eq!(error.suggestion.as_deref(), meant, "{script}: {error}");
    }
    assert_eq!(
        refusal("READ FROM t LIMT 5").to_string(),
        "expected `;`, found `LIMT`; did you mean LIMIT? (at 12..16)"
    );
}

#[test]
fn an_error_anywhere_refuses_the_whole_script() {
    let error = refusal("DEFINE NAMESPACE a; DEFINE NAMESPACE b; DEFINE NAMESPACE");
    assert_eq!(error.span, Some(Span { start: 56, end: 56 }));
}

#[test]
fn bytes_that_are_no_text_are_refused_where_they_are() {
    let error = parse_bytes(b"USE \xff\xfe", &Parameters::new()).unwrap_err();
    assert_eq!(error.to_string(), "a script must be UTF-8 (at 4..5)");
}

#[test]
fn parameters_stand_where_literals_do() {
    let parameters: Parameters = [("n", "3"), ("who", "'kafka:b'"), ("v", "{ a: [1] }"), ("for", "1h")]
        .into_iter()
        .map(|(name, source)| (name.to_owned(), parse_literal(source).unwrap()))
        .collect();
    let script =
        "READ FROM t FOR CONSUMER $who LIMIT $n; CREATE t = $v; CREATE t = { x: [$v, $n] }; DEFINE TOPIC u RETAIN $for";
    let printed: Vec<String> = parse(script, &parameters)
        .unwrap()
        .iter()
        .map(|located| located.statement.to_string())
        .collect();
    assert_eq!(
        printed,
        [
            "READ FROM t FOR CONSUMER 'kafka:b' LIMIT 3",
            "CREATE t = { a: [1] }",
            "CREATE t = { x: [{ a: [1] }, 3] }",
            "DEFINE TOPIC u RETAIN 1h",
        ]
    );
    // Parameters can't stand for names, and are always a single value.
    assert!(parse("READ FROM $who", &parameters).is_err());
    assert!(parse_literal("1; DROP TOPIC t").is_err());
}

#[test]
fn nesting_and_size_are_bounded_with_parameters_counted() {
    let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    assert!(parse_literal(&nested(MAX_DEPTH + 1)).is_ok());
    assert_eq!(
        parse_literal(&nested(MAX_DEPTH + 2)).unwrap_err().kind,
        ErrorKind::TooDeep(MAX_DEPTH)
    );
    assert_eq!(
        parse_literal(&"[".repeat(5_000_000)).unwrap_err().kind,
        ErrorKind::TooDeep(MAX_DEPTH)
    );
    let deep = Parameters::from([("p".to_owned(), parse_literal(&nested(MAX_DEPTH)).unwrap())]);
    assert!(parse("CREATE t = { a: $p }", &deep).is_ok());
    assert_matches!(
        parse("CREATE t = { a: [$p] }", &deep).unwrap_err().kind,
        ErrorKind::TooDeep(_)
    );

    let wide = format!("[{}]", "0,".repeat(MAX_VALUES - 1));
    let wide = Parameters::from([("p".to_owned(), parse_literal(&wide).unwrap())]);
    assert_matches!(
        parse("CREATE t = { a: $p, b: $p }", &wide).unwrap_err().kind,
        ErrorKind::TooManyValues(_)
    );
    let long = " ".repeat(MAX_SCRIPT + 1);
    assert_matches!(
        parse(&long, &Parameters::new()).unwrap_err().kind,
        ErrorKind::ScriptTooLarge(_)
    );
}

#[test]
fn copies_of_parameters_are_limited() {
    let refused = |script: &str, parameters: &Parameters| parse(script, parameters).unwrap_err().kind;
    let too_much = ErrorKind::TooMuchCopied(MAX_SCRIPT);
    for large in [
        Value::String("x".repeat(MAX_SCRIPT / 2)),
        Value::Bytes(vec![0u8; MAX_SCRIPT / 2].into()),
        Value::Object(Object::from([("x".repeat(MAX_SCRIPT / 2), Value::Null)])),
        Value::Array(vec![Value::String("x".repeat(MAX_SCRIPT / 2))]),
    ] {
        let parameters = Parameters::from([("p".to_owned(), large)]);
        assert!(parse(&"CREATE t = { a: $p };".repeat(2), &parameters).is_ok());
        assert_eq!(refused(&"CREATE t = { a: $p };".repeat(3), &parameters), too_much);
        assert_eq!(refused("CREATE t = { a: [$p, $p, $p] }", &parameters), too_much);
    }
    // A value written in the script itself is not copied.
    let long = format!("CREATE t = {{ a: '{}' }}", "x".repeat(MAX_SCRIPT - 100));
    assert!(parse(&long, &Parameters::new()).is_ok());
}

#[test]
fn copies_of_insert_field_names_are_limited() {
    let insert = |rows: usize| {
        format!(
            "INSERT INTO t ('{}') VALUES (1){}",
            "x".repeat(MAX_SCRIPT / 10),
            ", (1)".repeat(rows - 1)
        )
    };
    assert!(parse(&insert(10), &Parameters::new()).is_ok());
    assert_eq!(refusal(&insert(11)).kind, ErrorKind::TooMuchCopied(MAX_SCRIPT));
}

#[test]
fn objects_count_for_their_memory() {
    let objects = |count: usize| format!("[{}]", "{a:0},".repeat(count));
    // Each item counts as 17 values: 16 for an object with a field, and 1 for the number.
    let most = (MAX_VALUES - 1) / 17;
    assert!(parse_literal(&objects(most)).is_ok());
    assert_eq!(
        parse_literal(&objects(most + 1)).unwrap_err().kind,
        ErrorKind::TooManyValues(MAX_VALUES)
    );
    assert!(parse_literal(&format!("[{}]", "{},".repeat(MAX_VALUES - 1))).is_ok());
    let rows = format!("INSERT INTO t (a) VALUES (0){}", ", (0)".repeat(most));
    assert_eq!(refusal(&rows).kind, ErrorKind::TooManyValues(MAX_VALUES));
}

#[test]
fn parameters_share_the_script_limits() {
    let source = |count: usize| format!("[{}]", "0,".repeat(count - 1));
    let pair = |count: usize| ["a", "b"].map(|name| (name.to_owned(), source(count)));
    let refused = |sources: [(String, String); 2]| parse_parameters(sources).unwrap_err().to_string();
    let error = refused(pair(MAX_VALUES / 2 + 1));
    assert!(
        error.starts_with("the parameter $b: a script may hold at most 1000000 values"),
        "{error}"
    );
    let long = ["a", "b"].map(|name| (name.to_owned(), format!("'{}'", "x".repeat(MAX_SCRIPT / 2))));
    let error = refused(long);
    assert!(
        error.starts_with("the parameter $b: a script may have at most 16777216 bytes"),
        "{error}"
    );
    // The script's own values count towards the limit in addition to those of the parameters.
    let parameters = parse_parameters(pair(MAX_VALUES / 2)).unwrap();
    assert!(parse("READ FROM t", &parameters).is_ok());
    assert_eq!(
        parse("READ FROM t LIMIT 1", &parameters).unwrap_err().kind,
        ErrorKind::TooManyValues(MAX_VALUES)
    );
}

#[test]
fn spans_are_bytes_of_the_statement() {
    let script = "USE NAMESPACE a; -- é\n  READ FROM t ;";
    let read = parse(script, &Parameters::new()).unwrap();
    let texts: Vec<&str> = read.iter().map(|one| &script[one.span.start..one.span.end]).collect();
    assert_eq!(texts, ["USE NAMESPACE a", "READ FROM t"]);
}

#[test]
fn secrets_are_not_printed_nor_debugged() {
    let statement = one("DEFINE USER u ROLE owner PASSWORD 'hunter2'");
    assert!(!format!("{statement} {statement:?}").contains("hunter2"));
    let Statement::Administer(Administration::DefineUser { credential, .. }) = statement else {
        panic!("DEFINE USER reads as something else")
    };
    assert_eq!(
        credential,
        Some(Credential::Password(SecretText::new("hunter2".to_owned())))
    );
}

#[test]
fn a_script_is_complete_at_its_last_semicolon() {
    for complete in [
        "",
        "  -- nothing\n",
        "USE NAMESPACE a;",
        "a; b; -- end",
        "CREATE t = { a: ';' };",
        "BEGIN; a; COMMIT;",
        "é",
        "'\\x",
        "DROP TOPIC `a;",
        "DROP TOPIC `a;b`;",
    ] {
        assert!(is_complete(complete), "{complete}");
    }
    for open in [
        "USE NAMESPACE a",
        "a; b",
        "CREATE t = { a: 'x;",
        "CREATE t = \"",
        "BEGIN;",
        "BEGIN; a;",
        "BEGIN; a; COMMIT",
        "-- a;\nb",
        "'a\\",
    ] {
        assert!(!is_complete(open), "{open}");
    }
}

#[test]
fn a_script_asks_the_members_for_at_most_ten_reports() {
    let ten = "INFO FOR CLIENTS LIMIT 0; INFO FOR LOAD;".repeat(5);
    assert_eq!(parse(&ten, &Parameters::new()).unwrap().len(), 10);
    let error = refusal(&format!("{ten} INFO FOR DIAGNOSTICS")).to_string();
    assert!(error.contains("at most 10 of"), "{error}");
}
