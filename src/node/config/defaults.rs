//! The default arguments of a node in the container image.
//!
//! `docker run IMAGE --kafka-partitions 3` replaces the image's whole command. So the image repeats that command in a
//! variable, and a node's flags without a PATH are added to it. Separate variables such as `TESSARIDB_SERVE` would not
//! do: they would also open ports for a command line that has its own PATH.

use super::{Config, Script};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, CommandFactory};
use std::ffi::OsString;

/// Has a PATH and flags, separated by spaces. A flag with a value is written as `--flag=value`.
pub(super) const VARIABLE: &str = "TESSARIDB_DEFAULT_ARGUMENTS";

/// The words of `defaults` to add to a command line, which was parsed into `matches` and `config`.
pub(super) fn missing(defaults: &str, matches: &ArgMatches, config: &Config) -> Vec<OsString> {
    if config.task.is_some() || config.path.is_some() {
        return Vec::new();
    }
    let command = Config::command();
    let flags_from = |source: ValueSource| {
        let flags = command.get_arguments();
        let found = flags.filter(|flag| matches.value_source(flag.get_id().as_str()) == Some(source));
        Vec::from_iter(found.filter_map(|flag| flag.get_long()))
    };
    let typed = flags_from(ValueSource::CommandLine);
    if !are_for_a_node(&typed, config) {
        return Vec::new();
    }
    let given = [typed, flags_from(ValueSource::EnvVariable)].concat();
    let is_replaced = |word: &str| match word.split_once('=').unwrap_or((word, "")) {
        ("--kafka", address) => replaces_listener(config, address),
        (flag, _) => flag.strip_prefix("--").is_some_and(|name| given.contains(&name)),
    };
    let kept = defaults.split_whitespace().filter(|word| !is_replaced(word));
    kept.map(OsString::from).collect()
}

/// Whether the flags with these long names are meant for a node, and not for the shell.
fn are_for_a_node(typed: &[&str], config: &Config) -> bool {
    let shell = Script::augment_args(Command::new("shell"));
    let mut shell_flags = shell.get_arguments().filter_map(|flag| flag.get_long());
    // The flags of the log suit both, so TESSARIDB_AT decides.
    let selects_node = |name: &&str| config.script.at.is_none() || !["log", "log-format"].contains(name);
    !shell_flags.any(|name| typed.contains(&name)) && typed.iter().any(selects_node)
}

/// Whether a listener of `config` replaces the unnamed one at `address`. A named one does so only on the same port.
fn replaces_listener(config: &Config, address: &str) -> bool {
    let port = address.rsplit(':').next();
    let mut listeners = config.listen.kafka.iter();
    listeners.any(|listener| listener.name.is_none() || listener.value.rsplit(':').next() == port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches;

    const DEFAULTS: &str = "/data --serve=h:1 --kafka=h:2 --kafka-auto-create";

    fn added(line: &str) -> OsString {
        let words = std::iter::once("tessaridb").chain(line.split_whitespace());
        let matches = Config::command().try_get_matches_from(words).unwrap();
        let config = Config::from_arg_matches(&matches).unwrap();
        missing(DEFAULTS, &matches, &config).join(std::ffi::OsStr::new(" "))
    }

    #[test]
    fn a_flag_replaces_only_its_own_default() {
        for (line, expected) in [
            ("--kafka-partitions 3", DEFAULTS),
            ("--log debug", DEFAULTS),
            ("--kafka outside=h:3", DEFAULTS),
            ("--kafka outside=h:2", "/data --serve=h:1 --kafka-auto-create"),
            ("--kafka h:3", "/data --serve=h:1 --kafka-auto-create"),
            ("--serve h:3 --kafka-auto-create", "/data --kafka=h:2"),
        ] {
            assert_eq!(added(line), expected, "{line}");
        }
    }

    #[test]
    fn a_variable_replaces_its_default() {
        // A test can't safely set a variable, so the flag reads one that is always set.
        let command = Config::command().mut_arg("serve", |flag| {
            flag.env("PATH").value_parser(clap::value_parser!(String))
        });
        let matches = command
            .try_get_matches_from(["tessaridb", "--kafka-partitions=3"])
            .unwrap();
        let config = Config::from_arg_matches(&matches).unwrap();
        assert_eq!(
            missing(DEFAULTS, &matches, &config),
            ["/data", "--kafka=h:2", "--kafka-auto-create"]
        );
    }

    #[test]
    fn a_path_a_subcommand_and_the_shell_get_no_defaults() {
        for line in [
            "",
            "./own",
            "--kafka h:3 ./own",
            "status",
            "--log info --at h:1",
            "-e ;",
            "--user ann",
        ] {
            assert_eq!(added(line), "", "{line}");
        }
    }
}
