//! Compares this build with Apache Kafka's recorded responses. A difference without a documented reason fails, and so
//! does a reason without a difference.

use differential::scenarios::Setup;
use differential::{recording, run};
use harness::paths;

const ADVICE: &str = "see above: cargo run -p differential -- replay";

#[test]
#[ignore = "slow"]
fn responses_are_kafkas_or_differ_for_a_reason() {
    let chosen = run::chosen(&[]);
    let names: Vec<&str> = {
        let mut names: Vec<&str> = chosen.iter().map(|scenario| scenario.name).collect();
        names.sort_unstable();
        names
    };
    assert_eq!(names, recording::recorded(&recording::directory()).unwrap());
    let kafka = run::recorded(&chosen).unwrap();
    let exchanges: usize = kafka.values().map(Vec::len).sum();
    assert!(exchanges >= 500, "{exchanges} exchanges are recorded");

    assert!(
        run::replay(paths::broker(), Setup::Declared, &kafka).unwrap(),
        "{ADVICE}"
    );
}

#[test]
#[ignore = "slow"]
fn with_plain_names_and_auto_create_all_names_are_kafkas() {
    let kafka = run::recorded(&run::chosen(&[])).unwrap();
    assert!(run::replay(paths::broker(), Setup::Plain, &kafka).unwrap(), "{ADVICE}");
}
