//! The short help, `-h`: examples, and the flags needed for a first start. `--help` lists all flags.

use clap::Command;

/// The flags of the short help, each with a text of one line.
const COMMON_FLAGS: [(&str, &str); 14] = [
    ("path", "Data directory"),
    ("serve", "Serve the console and TessariQL on this address"),
    ("kafka", "Serve Kafka clients on this address"),
    ("resp", "Serve Redis clients on this address"),
    ("kafka_plain_names", "Allow every topic name that Kafka allows"),
    ("kafka_auto_create", "Create topics automatically on first use"),
    ("kafka_advertise", "Address advertised to Kafka clients"),
    ("tls_cert", "TLS certificate of the client ports"),
    ("tls_key", "Private key of that certificate"),
    ("at", "Run TessariQL on the node at this address"),
    ("tls_authority", "With --at: use TLS, and trust this CA certificate"),
    ("user", "Authenticate, with the password in TESSARIDB_PASSWORD"),
    ("execute", "Run this script"),
    ("file", "Run the script in this file"),
];

const EXAMPLES: &str = "\
Examples:
  Run a node for Kafka clients, with the console at http://127.0.0.1:9080:
    tessaridb ./data --serve 127.0.0.1:9080 --kafka 127.0.0.1:9092 \\
        --kafka-plain-names --kafka-auto-create
  Read the newest records of a topic:
    tessaridb --at 127.0.0.1:9080 -e 'READ FROM orders.v1 LAST 10'
  Form a cluster of three running nodes, and check its health:
    tessaridb form --at db-1:9080 one=db-1:9180 two=db-2:9180 three=db-3:9180
    tessaridb status --at db-1:9080

--help lists all flags and their environment variables, including those for clusters, limits and storage.";

/// Replaces the command's full help with the short help.
pub(super) fn shorten(command: Command) -> Command {
    command
        .after_help(EXAMPLES)
        .mut_args(|flag| match COMMON_FLAGS.iter().find(|(id, _)| flag.get_id() == id) {
            Some((_, text)) => flag.help(text).help_heading(None).hide_env(true),
            None => flag.hide(true),
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn the_short_help_fits_on_two_screens_and_the_long_one_has_all_flags() {
        let help = |flag| Config::read_from(["tessaridb", flag]).unwrap_err().to_string();
        let short = help("-h");
        assert!(short.lines().count() <= 60, "{short}");
        assert!(COMMON_FLAGS.iter().all(|(_, text)| short.contains(text)), "{short}");
        assert!(help("--help").contains("TESSARIDB_SEGMENT_BYTES"));
    }
}
