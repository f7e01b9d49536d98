//! The flags that users of kcat and rpk expect.

use super::{fail, node, node_with, run, stored, succeed};
use harness::wait::until;

#[test]
fn flags_give_a_line_its_key_and_headers() {
    let node = node();
    succeed(
        node.http,
        "produce one -k c-17 -H source=web -H url:http://a",
        "120.00\n",
    );
    succeed(node.http, "produce one -K : -Z", "c-18:8:50\nc-19:\n");
    succeed(node.http, r"produce one -K \t -k other", "c-20\t1\n2\n");
    let errors = fail(
        node.http,
        "produce one -K ::",
        "c-21::3\nc-22:4\n",
        "line 2: it has no \"::\"",
    );
    assert!(errors.contains("stored: line 1;"), "{errors}");
    assert_eq!(
        stored(&node, "one --print offset,key,headers,value -K |"),
        "0|c-17|source=web,url=http://a|120.00\n1|c-18||8:50\n2|c-19||null\n3|c-20||1\n4|other||2\n5|c-21||3\n"
    );
    let tombstone = succeed(node.http, "consume one -o 2 -c 1 --format json", "");
    assert!(tombstone.contains(r#""key":"c-19","value":null"#), "{tombstone}");
    for line in [
        "produce one -K : --format json",
        "consume one --print key --format json",
    ] {
        assert_eq!(run(node.http, line, "").0, 2, "{line}");
    }
}

#[test]
fn a_key_has_the_partition_that_the_store_chooses_for_it() {
    let node = node();
    succeed(node.http, "produce three -K :", "c-42:a\nc-17:b\n");
    node.script("PRODUCE INTO three [{ key: 'c-42', value: 'c' }, { key: 'c-17', value: 'd' }]");
    assert_eq!(
        stored(&node, "three --print partition,value"),
        "0\ta\n0\tc\n1\tb\n1\td\n"
    );
}

#[test]
fn consume_begins_at_the_offset_that_it_is_given() {
    let node = node();
    succeed(node.http, "produce three -p 0", "0\n1\n2\n3\n4\n5\n6\n");
    succeed(node.http, "produce three -p 1", "a\nb\n");
    node.script("TRIM TOPIC three PARTITION 0 TO POSITION 2");
    for (flags, expected, warning) in [
        ("--offset 5 -p 0", "5\n6\n", ""),
        ("--offset 5", "5\n6\n", "partition 1 ends at offset 2"),
        ("-o 1", "2\n3\n4\n5\n6\nb\n", "partition 0 begins at offset 2"),
        ("-o -3", "4\n5\n6\na\nb\n", ""),
        ("-o start --num 2", "2\n3\n", ""),
    ] {
        let (status, output, errors) = run(node.http, &format!("consume three -e {flags}"), "");
        assert_eq!((status, output.as_str()), (0, expected), "{flags}: {errors}");
        assert!(
            errors.contains(warning) && errors.is_empty() == warning.is_empty(),
            "{flags}: {errors}"
        );
    }
    fail(node.http, "consume three -o 8", "", "does not exist yet");
}

#[test]
fn the_last_records_are_counted_over_all_partitions_and_gaps() {
    let node = node_with(&["--checkpoint-seconds=1", "--retention-check-seconds=1"]);
    assert_eq!(succeed(node.http, "consume three --last 10", ""), "");
    succeed(node.http, "produce three -p 0", "a\nb\nc\n");
    succeed(node.http, "produce three -p 1 -k k", "d\ne\n");
    assert_eq!(
        succeed(node.http, "consume three --last 3 -K :", ""),
        "null:c\nk:d\nk:e\n"
    );
    assert_eq!(succeed(node.http, "consume three --last 2 -p 0", ""), "b\nc\n");
    assert_eq!(succeed(node.http, "consume three --last 1 -p 1", ""), "e\n");

    node.script("DEFINE TOPIC prices COMPACT SEGMENT 1ms DIRTY RATIO 0");
    succeed(node.http, "produce prices -K :", "a:1\nb:1\nc:1\nc:2\nc:3\n");
    until("the old values are removed", || {
        succeed(node.http, "produce prices -K :", "c:4\n");
        stored(&node, "prices").lines().all(|value| value != "2")
    });
    let all = stored(&node, "prices -K :");
    let last = succeed(
        node.http,
        &format!("consume prices --last {} -K :", all.lines().count()),
        "",
    );
    assert!(last.starts_with("a:1\nb:1\n"), "{last}");
}

#[test]
fn the_last_records_may_exceed_one_response() {
    let node = node();
    let input: String = (0..40).map(|n| format!("{n}{}\n", "x".repeat(600_000))).collect();
    succeed(node.http, "produce one", &input);
    let expected = input.split_once('\n').unwrap().1;
    assert!(succeed(node.http, "consume one --last 39", "") == expected);
}
