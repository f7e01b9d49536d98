//! Runs every target on its corpus, which includes all past findings.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use fuzz::TARGETS;
use std::path::Path;

#[test]
fn every_input_of_every_corpus_passes() {
    for target in TARGETS {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../data/fuzz/{}.txt", target.name));
        let corpus = std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        assert!(corpus.lines().count() >= 10, "too few inputs for {}", target.name);
        for line in corpus.lines() {
            let (name, bytes) = line.split_once(' ').unwrap_or((line, ""));
            println!("{} {name}", target.name); // shown if it fails
            target.check(&BASE64_STANDARD.decode(bytes).expect("base64"));
        }
    }
}

/// The fuzzers' limits on memory depend on this.
#[test]
fn an_allocation_is_counted_even_if_it_is_freed() {
    let peak = harness::allocation::peak(|| drop(std::hint::black_box(Vec::<u8>::with_capacity(5 << 20))));
    assert!((5 << 20..6 << 20).contains(&peak), "{peak}");
}
