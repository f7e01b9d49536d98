//! The forms of all statements: for completion, for hints and for `\h`.

use ql::{SourceWord, SourceWordKind};
use std::collections::HashSet;

/// Each line is the form of one statement:
///
/// - Words in upper case are keywords, with `|` between alternatives.
/// - `<kind>` stands for the name of an existing object.
/// - Brackets at the end hold optional clauses, which may come in any order.
/// - Anything else is an example.
const FORMS: &str = "\
USE NAMESPACE <namespace> [DATABASE <database>]
USE DATABASE <database>
CREATE <topic> = {account:'acct-17',amount:19.99}
INSERT INTO <topic> (account,amount) VALUES ('acct-17',19.99)
PRODUCE INTO <topic> {key:'c-17',value:'120.00'}
READ FROM <topic> [LAST 10 | FOLLOW | WHERE KEY = 'c-17' | WHERE VALUE CONTAINS 'text' | SINCE 1h | PARTITION 0 \
| AFTER 120 | LIMIT 100 | WAIT 10s | FOR CONSUMER 'reports']
INFO FOR STORE|HEALTH|NODE|TOPICS|GROUPS|QUEUES|USERS|NAMESPACE|DATABASE|QUOTAS|LOAD|HISTORY|DIAGNOSTICS|SETUP
INFO FOR CLIENTS [LIMIT 10]
INFO FOR BACKUP [AT 1h]
INFO FOR TOPIC <topic>
INFO FOR GROUP <group>
INFO FOR USER <user>
RESET GROUP <group> ON <topic> TO EARLIEST|LATEST [PREVIEW]
RESET GROUP <group> ON <topic> TO TIME|TIMESTAMP datetime'2026-10-22T11:45:47Z' [PREVIEW]
RESET GROUP <group> ON <topic> PARTITION 0 TO POSITION 120 [PREVIEW]
RESET NEW GROUP 'reports' ON <topic> TO EARLIEST|LATEST
READ OFFSETS FROM <topic> [PARTITION 0 | FOR GROUP <group> | SINCE 1h]
READ BATCHES FROM <topic> OFFSETS $offsets [MAX BYTES 1000000 | WAIT 10s]
COMMIT GROUP <group> ON <topic> OFFSETS $offsets
COPY GROUP <group> TO '@shop.orders:billing' [REPLACE]
DEFINE GROUP 'workers' ON TOPIC <topic> ACK DEADLINE 30s [DELIVERIES 5 | IN FLIGHT 100 | DEAD LETTER TO <topic>]
ALTER GROUP 'workers' ON TOPIC <topic> START AT 1
ALTER GROUP 'workers' ON TOPIC <topic> PARTITION 0 START AT 1
ALTER GROUP 'workers' ON TOPIC <topic> ACK DEADLINE 30s [DELIVERIES 5 | IN FLIGHT 100 | DEAD LETTER TO <topic>]
ALTER GROUP 'workers' ON TOPIC <topic> DELIVERIES 5
ALTER GROUP 'workers' ON TOPIC <topic> IN FLIGHT 100
ALTER GROUP 'workers' ON TOPIC <topic> DEAD LETTER TO <topic>
DROP GROUP 'workers' ON TOPIC <topic>
ACK <topic> FOR CONSUMER 'workers' AT 1,2
ACK <topic> PARTITION 0 FOR CONSUMER 'workers' AT 1,2
NACK <topic> FOR CONSUMER 'workers' AT 1,2 [DELAY 10s]
NACK <topic> PARTITION 0 FOR CONSUMER 'workers' AT 1,2 [DELAY 10s]
DEFINE NAMESPACE name [REPLICATION FACTOR 3 | REPLICATION NONE]
DEFINE DATABASE name
DEFINE TOPIC name [PARTITIONS 3 BY field | RETAIN 7d | RETAIN BYTES 1000000 | MAX BYTES 1000000 | COMPACT]
DEFINE TOPIC name COMPACT [PARTITIONS 3 BY field | MIN LAG 1h | MAX LAG 1d | TOMBSTONES 1d | DIRTY RATIO 0.5 \
| SEGMENT 7d | SEGMENT BYTES 100000000]
DEFINE USER name ROLE VIEWER|EDITOR|OWNER|NONE PASSWORD 'secret'
DEFINE USER name ON NAMESPACE <namespace> ROLE VIEWER|EDITOR|OWNER|NONE PASSWORD 'secret'
DEFINE REPLICA name AT 'db-1.internal:9180' [CLIENTS AT 'db-1.internal:9092' | HTTP AT 'db-1.internal:9080' \
| KAFKA AT 'db-1.example:9092' | KAFKA NONE | NODE '0123456789abcdef0123456789abcdef' \
| ROLES SERVING|WRITABLE|COORDINATING]
DEFINE NODE ROLES SERVING|WRITABLE|COORDINATING
ALTER NAMESPACE <namespace> REPLICATION FACTOR 3
ALTER NAMESPACE <namespace> REPLICATION NONE
ALTER NAMESPACE <namespace> DEFAULT RETAIN 7d
ALTER TOPIC <topic> PARTITIONS 12
ALTER TOPIC <topic> RETAIN 7d
ALTER TOPIC <topic> RETAIN BYTES 1000000
ALTER TOPIC <topic> MAX BYTES 1000000
ALTER TOPIC <topic> COMPACT [NONE]
ALTER TOPIC <topic> MIN|MAX LAG 1h
ALTER TOPIC <topic> TOMBSTONES 1d
ALTER TOPIC <topic> DIRTY RATIO 0.5
ALTER TOPIC <topic> SEGMENT 7d
ALTER TOPIC <topic> SEGMENT BYTES 100000000
ALTER TOPIC <topic> APPEND TIME [NONE]
ALTER TOPIC <topic> MAX AHEAD|BEHIND 1h
ALTER TOPIC <topic> MIN REPLICAS 2
ALTER TOPIC <topic> COMPRESSION zstd
ALTER USER <user> SET ROLE VIEWER|EDITOR|OWNER|NONE
ALTER USER <user> SET PASSWORD 'secret' [RETAIN CURRENT PASSWORD]
ALTER USER <user> DISCARD OLD PASSWORD
ALTER REPLICA <member> AT 'db-1.internal:9180'
ALTER REPLICA <member> CLIENTS|HTTP|KAFKA AT 'db-1.example:9092'
ALTER REPLICA <member> KAFKA LISTENER outside AT 'lb.example:9094'
ALTER REPLICA <member> ROLES SERVING|WRITABLE|COORDINATING
ALTER REPLICA <member> LEADS 100
ALTER REPLICA <member> RACK 'a'
ALTER REPLICA <member> CANCEL DROP
ALTER STORE PAUSE|RESUME MOVES
ALTER STORE GIVE UP RANGE 7
ALTER STORE MOVE RATE 100000000
ALTER STORE REPLACE AFTER 15m
ALTER STORE DEFAULT RETAIN 7d
ALTER STORE HOLD|RELEASE VERSION
ALTER STORE BACKUP [EVERY 5s | KEEP 3d]
ALTER STORE BACKUP NONE
ALTER QUOTA FOR DATABASE shop.orders [WRITE 1000000 | READ 1000000 | STORAGE 1000000000]
ALTER QUOTA FOR NAMESPACE <namespace> [WRITE 1000000 | READ 1000000 | STORAGE 1000000000]
ALTER QUOTA FOR USER <user> [WRITE 1000000 | READ 1000000]
ALTER QUOTA FOR CLIENT 'id' [WRITE 1000000 | READ 1000000]
ALTER QUOTA FOR DEFAULT USER|CLIENT [WRITE 1000000 | READ 1000000]
GRANT READ|WRITE|CREATE|DELETE|DESCRIBE|ALL ON <topic> TO <user>
GRANT READ|WRITE|CREATE|DELETE|DESCRIBE|ALL ON PREFIX 'app-' TO <user>
GRANT READ|DELETE|DESCRIBE|ALL ON GROUP <group> TO <user>
GRANT READ|DELETE|DESCRIBE|ALL ON GROUP PREFIX 'app-' TO <user>
REVOKE READ|WRITE|CREATE|DELETE|DESCRIBE|ALL ON <topic> FROM <user>
REVOKE READ|WRITE|CREATE|DELETE|DESCRIBE|ALL ON PREFIX 'app-' FROM <user>
REVOKE READ|DELETE|DESCRIBE|ALL ON GROUP <group> FROM <user>
REVOKE READ|DELETE|DESCRIBE|ALL ON GROUP PREFIX 'app-' FROM <user>
DROP TOPIC <topic>
DROP DATABASE <database>
DROP NAMESPACE <namespace>
DROP USER <user> [OPEN STORE]
DROP REPLICA <member> [FORCE]
DROP GROUP <group>
DROP OFFSETS FOR GROUP <group> ON <topic>
TRIM TOPIC <topic> TO LATEST [PREVIEW]
TRIM TOPIC <topic> TO TIME 7d [PREVIEW]
TRIM TOPIC <topic> PARTITION 0 TO POSITION 120 [PREVIEW]
BACKUP STORE [FORCE]
CHECK BACKUP
RESTORE TOPIC <topic> [AT 1h | AS name | RETAIN NONE | SKIP EXPIRED | SKIP DAMAGED]
RESTORE STORE [AT 1h | RETAIN NONE | SKIP EXPIRED | SKIP DAMAGED]
CANCEL RESTORE
BEGIN
COMMIT
CANCEL";

/// The syntax summaries of the statements that contain all of `words`, for the help command `\h`.
pub fn forms(words: &str) -> impl Iterator<Item = &'static str> {
    let words: Vec<String> = words.split_whitespace().map(str::to_ascii_uppercase).collect();
    FORMS.lines().filter(move |form| {
        let (head, _) = parts(form);
        words
            .iter()
            .all(|word| head.split([' ', '|']).any(|keyword| keyword == word))
    })
}

/// Whether `word` is a keyword of any statement, ignoring case.
pub(super) fn is_keyword(word: &str) -> bool {
    keywords().any(|keyword| keyword.eq_ignore_ascii_case(word))
}

fn keywords() -> impl Iterator<Item = &'static str> {
    FORMS.split([' ', '|', '\n', '[', ']']).filter(|word| is_keywords(word))
}

/// What may be typed next after the words in `statement`: keywords, placeholders for names such as `<topic>`, or
/// example values.
pub(super) fn expected(script: &str, statement: &[SourceWord]) -> Vec<&'static str> {
    let statement = without_if_not_exists(script, statement);
    let mut found = Vec::new();
    for form in FORMS.lines() {
        let (head, clauses) = parts(form);
        let mut rest = match walk(head, script, &statement) {
            Walked::Rest(rest) => rest,
            Walked::Next(next) => {
                found.extend(alternatives(next));
                continue;
            }
            Walked::Other => continue,
        };
        let mut open: Vec<&str> = clauses.split(" | ").filter(|clause| !clause.is_empty()).collect();
        while !rest.is_empty() {
            let mut given = None;
            for (at, &clause) in open.iter().enumerate() {
                match walk(clause, script, rest) {
                    Walked::Rest(left) => given = Some((at, left)),
                    Walked::Next(next) => found.extend(alternatives(next)),
                    Walked::Other => {}
                }
            }
            let Some((at, left)) = given else {
                open.clear();
                break;
            };
            open.remove(at);
            rest = left;
        }
        let clauses = open.into_iter().filter_map(|clause| clause.split(' ').next());
        found.extend(clauses.flat_map(alternatives));
    }
    let mut seen = HashSet::new();
    found.retain(|next| seen.insert(*next));
    found
}

/// Splits a statement's syntax summary into its fixed start and its optional clauses, without the brackets.
fn parts(form: &str) -> (&str, &str) {
    form.strip_suffix(']')
        .and_then(|form| form.split_once(" ["))
        .unwrap_or((form, ""))
}

/// Splits one element of a statement's syntax into its alternative keywords, which are separated by `|`.
fn alternatives(element: &'static str) -> impl Iterator<Item = &'static str> {
    let separator = if is_keywords(element) { '|' } else { '\0' };
    element.split(separator)
}

fn is_keywords(element: &str) -> bool {
    !element.is_empty() && element.chars().all(|c| c.is_ascii_uppercase() || c == '|')
}

/// The result of matching the typed words against a form: the syntax of one statement, as listed in `FORMS`.
enum Walked<'w> {
    /// The words match the whole syntax pattern, and these words are left over.
    Rest(&'w [SourceWord]),
    /// All typed words match, and this element of the statement's syntax comes next.
    Next(&'static str),
    /// The words do not match the syntax pattern.
    Other,
}

fn walk<'w>(form: &'static str, script: &str, mut words: &'w [SourceWord]) -> Walked<'w> {
    for element in form.split(' ') {
        loop {
            if words.is_empty() {
                return Walked::Next(element);
            }
            let Some(rest) = take(element, script, words) else {
                return Walked::Other;
            };
            words = rest;
            // After a comma, match the same element again, for lists such as `GRANT READ, WRITE`.
            match words.split_first() {
                Some((comma, rest)) if comma.text(script) == "," => words = rest,
                _ => break,
            }
        }
    }
    Walked::Rest(words)
}

/// If `words` begin with a match for `element`, returns the words after that match.
fn take<'w>(element: &str, script: &str, words: &'w [SourceWord]) -> Option<&'w [SourceWord]> {
    let (first, rest) = words.split_first()?;
    let text = first.text(script);
    let is_name = matches!(first.kind, SourceWordKind::Plain | SourceWordKind::Name);
    if is_keywords(element) {
        let mut keywords = element.split('|');
        return keywords
            .any(|keyword| keyword.eq_ignore_ascii_case(text))
            .then_some(rest);
    }
    match element {
        "=" => (text == "=").then_some(rest),
        "name" | "field" | "<topic>" | "<namespace>" | "<database>" | "<user>" | "<member>" => {
            is_name.then(|| after_name(script, rest))
        }
        _ => after_value(script, words),
    }
}

/// Skips the remaining parts of a dotted name such as `shop.orders.payments`.
fn after_name<'w>(script: &str, mut words: &'w [SourceWord]) -> &'w [SourceWord] {
    while let [dot, _, rest @ ..] = words
        && dot.text(script) == "."
    {
        words = rest;
    }
    words
}

fn after_value<'w>(script: &str, words: &'w [SourceWord]) -> Option<&'w [SourceWord]> {
    let (first, rest) = words.split_first()?;
    if matches!(first.kind, SourceWordKind::String | SourceWordKind::Literal) {
        return Some(rest);
    }
    match first.text(script).to_ascii_lowercase().as_str() {
        "none" | "null" | "true" | "false" => Some(rest),
        "-" | "datetime" | "uuid" | "dec" => after_value(script, rest),
        "{" | "[" | "(" => {
            let mut depth = 0usize;
            let end = words.iter().position(|word| {
                match word.text(script) {
                    "{" | "[" | "(" => depth += 1,
                    "}" | "]" | ")" => depth = depth.saturating_sub(1),
                    _ => {}
                }
                depth == 0
            })?;
            words.get(end + 1..)
        }
        _ => None,
    }
}

fn without_if_not_exists(script: &str, statement: &[SourceWord]) -> Vec<SourceWord> {
    let mut words = statement.to_vec();
    let is = |at: usize, keyword: &str| {
        let word = statement.get(at);
        word.is_some_and(|word| word.text(script).eq_ignore_ascii_case(keyword))
    };
    if is(0, "DEFINE") && is(2, "IF") && is(3, "NOT") && is(4, "EXISTS") {
        words.drain(2..5);
    } else if is(0, "DROP") && is(2, "IF") && is(3, "EXISTS") {
        words.drain(2..4);
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use ql::{Parameters, parse, source_words};

    fn next(script: &str) -> String {
        expected(script, &source_words(script)).join(" ")
    }

    #[test]
    fn the_console_knows_every_keyword() {
        let lists = include_str!("../http/console/tessariql.js").split("words(`").skip(1);
        let lists = lists.filter_map(|rest| rest.split('`').next());
        let known: HashSet<&str> = lists.flat_map(str::split_whitespace).collect();
        let missing: Vec<&str> = keywords().filter(|word| !known.contains(word)).collect();
        // Only the shell can run FOLLOW.
        assert_eq!(missing, ["FOLLOW"], "add the others to tessariql.js");
    }

    #[test]
    fn each_word_is_followed_by_what_the_statement_allows() {
        for (script, words) in [
            ("DROP", "GROUP TOPIC DATABASE NAMESPACE USER REPLICA OFFSETS"),
            ("use", "NAMESPACE DATABASE"),
            ("USE NAMESPACE", "<namespace>"),
            ("USE NAMESPACE a", "DATABASE"),
            ("GRANT READ, WRITE", "ON"),
            ("GRANT READ,", "READ WRITE CREATE DELETE DESCRIBE ALL"),
            ("GRANT READ ON a.`b-c`.d", "TO"),
            ("DEFINE TOPIC IF NOT EXISTS t RETAIN 7d MAX", "BYTES"),
            ("DEFINE TOPIC t RETAIN", "7d BYTES"),
            ("CREATE t = { a: [1, 2] }", ""),
            ("CREATE t = { a:", ""),
            ("INSERT INTO t (a, b)", "VALUES"),
            ("ALTER USER ada SET ROLE", "VIEWER EDITOR OWNER NONE"),
            ("READ FROM t FOR", "CONSUMER"),
            ("READ FROM t nonsense", ""),
            ("nonsense", ""),
        ] {
            assert_eq!(next(script), words, "{script}");
        }
        assert!(next("").starts_with("USE CREATE INSERT PRODUCE READ INFO"));
        let clauses = next("READ FROM t LAST 10 PARTITION -1");
        assert!(clauses.starts_with("FOLLOW WHERE SINCE AFTER"), "{clauses}");
    }

    #[test]
    fn help_finds_forms_by_their_keywords() {
        assert_eq!(forms("alter user").count(), 5);
        assert_eq!(forms("topic").next(), Some("INFO FOR TOPIC <topic>"));
        assert_eq!(forms("nonsense").count(), 0);
        assert!(is_keyword("read") && is_keyword("COORDINATING") && !is_keyword("payments"));
    }

    /// Keeps the forms in step with the parser.
    #[test]
    fn the_parser_accepts_every_form() {
        let example = |element: &str| match element {
            "<group>" => "'billing'".to_owned(),
            "$offsets" => "[]".to_owned(),
            kind if kind.starts_with('<') => "t".to_owned(),
            other => other.split('|').next().unwrap_or_default().to_owned(),
        };
        let example = |form: &str| form.split(' ').map(example).collect::<Vec<_>>().join(" ");
        for form in FORMS
            .lines()
            .filter(|form| !["BEGIN", "COMMIT", "CANCEL"].contains(form))
        {
            let (head, clauses) = parts(form);
            // Skip FOLLOW, which the shell handles and the parser refuses.
            let clauses = clauses.split(" | ").filter(|clause| *clause != "FOLLOW");
            for script in clauses.map(|clause| format!("{} {}", example(head), example(clause))) {
                let parsed = parse(&script, &Parameters::new());
                assert!(parsed.is_ok(), "{script}: {parsed:?}");
            }
        }
    }
}
