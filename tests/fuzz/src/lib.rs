//! One target for each decoder of untrusted bytes. A target panics on a finding: a panic in the decoder, two code paths
//! that disagree, accepted data that can't be read, or memory use above the target's budget.
//!
//! ```text
//!   tests/data/fuzz/<target>.txt   the corpus: replayed by `cargo test`, grown by `tests/fuzz/run <target> <minutes>`
//! ```

mod commit_metadata;
mod kafka_frame;
mod record_batch;
mod resp_command;
mod schema_frame;
mod tessariql;

use harness::allocation::{self, Counting};

#[global_allocator]
static COUNTING: Counting = Counting;

/// A decoder under test.
pub struct Target {
    /// Name of its corpus and of its libFuzzer binary (`fuzz-<name>`).
    pub name: &'static str,
    run: fn(&[u8]),
    /// Maximal heap memory in bytes, given the size of the input.
    budget: fn(usize) -> usize,
}

/// `record`: validates a produced or migrated batch and reads it.
pub const RECORD_BATCH: Target = Target {
    name: "record_batch",
    run: record_batch::run,
    // The budget covers the target's decompression limit, the largest lz4 block, and copies of the input.
    budget: |len| (16 << 20) + 32 * len,
};

/// `ql`: parses scripts, and runs them.
pub const TESSARIQL: Target = Target {
    name: "tessariql",
    run: tessariql::run,
    // The target has closer budgets for the parser and for the request. This one includes the store and its files.
    budget: |_| 900 << 20,
};

/// `kafka`: decodes a request frame like the Kafka port does.
pub const KAFKA_FRAME: Target = Target {
    name: "kafka_frame",
    run: kafka_frame::run,
    // Fifteen bytes of input may need a struct with a map of tagged fields. The target decodes twice and encodes once.
    budget: |len| (256 << 10) + 256 * len,
};

/// `resp`: decodes commands from arbitrary pieces of input.
pub const RESP_COMMAND: Target = Target {
    name: "resp_command",
    run: resp_command::run,
    // Six bytes of input can encode an argument, which becomes a vector. The target keeps three copies of each.
    budget: |len| (64 << 10) + 64 * len,
};

/// `connect`: compiles a Protobuf schema, and decodes a key or value with a schema.
pub const SCHEMA_FRAME: Target = Target {
    name: "schema_frame",
    run: schema_frame::run,
    // A few bytes can encode a million empty values. The decoder's own limit is an estimate, and the target keeps three
    // copies of the JSON.
    budget: |len| (400 << 20) + 256 * len,
};

/// `connect`: decodes the progress that is stored with a committed offset.
pub const COMMIT_METADATA: Target = Target {
    name: "commit_metadata",
    run: commit_metadata::run,
    // Two bytes of input can encode a range, which becomes a map entry. The target keeps two copies of each.
    budget: |len| (64 << 10) + 128 * len,
};

/// All targets.
pub const TARGETS: [&Target; 6] = [
    &RECORD_BATCH,
    &TESSARIQL,
    &KAFKA_FRAME,
    &RESP_COMMAND,
    &SCHEMA_FRAME,
    &COMMIT_METADATA,
];

impl Target {
    /// Runs the target on one input.
    ///
    /// # Panics
    /// On a finding.
    pub fn check(&self, data: &[u8]) {
        let peak = allocation::peak(|| (self.run)(data));
        let budget = (self.budget)(data.len());
        assert!(
            peak <= budget,
            "{}: {peak} bytes of heap for {} of input, {budget} at most",
            self.name,
            data.len()
        );
    }
}
