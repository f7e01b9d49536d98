//! Finds environment variables that were probably meant for this program, but have no effect.
//!
//! Other `TESSARIDB_` variables get no warning, because scripts and Kubernetes define such names too.

use super::{Config, FORMER_VARIABLES};
use clap::{Command, CommandFactory};
use std::collections::BTreeSet;

const PREFIX: &str = "TESSARIDB_";
/// The variables that have no flag, without the prefix.
const WITHOUT_FLAG: [&str; 3] = ["PASSWORD", "INITIAL_USER", "INITIAL_PASSWORD"];
/// The largest edit distance that counts as a misspelling.
const MAX_TYPOS: usize = 3;

/// A warning for each variable of this process that is unknown, and resembles a known one. It never has the value.
pub fn misspelled_variables() -> Vec<String> {
    let known = known_names();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let warning = |name: String| {
        let meant = resembled(name.strip_prefix(PREFIX)?, &known)?;
        Some(format!(
            "the variable {name} is unknown, and has no effect; did you mean {PREFIX}{meant}?"
        ))
    };
    names.filter_map(warning).collect()
}

fn known_names() -> BTreeSet<String> {
    fn collect(command: &Command, names: &mut BTreeSet<String>) {
        let variables = command
            .get_arguments()
            .filter_map(|flag| flag.get_env()?.to_str()?.strip_prefix(PREFIX));
        names.extend(variables.map(str::to_owned));
        command.get_subcommands().for_each(|command| collect(command, names));
    }
    let mut names = BTreeSet::from(WITHOUT_FLAG.map(str::to_owned));
    names.extend(FORMER_VARIABLES.map(|(_, name)| name.replace(PREFIX, "")));
    collect(&Config::command(), &mut names);
    names
}

/// The known name that `name` misspells, or from which it drops one word, as `LEASE` does from `LEASE_MS`.
fn resembled<'k>(name: &str, known: &'k BTreeSet<String>) -> Option<&'k str> {
    // Kubernetes defines these for each service.
    let is_service_link = name.split('_').any(|word| matches!(word, "PORT" | "SERVICE"));
    if known.contains(name) || is_service_link {
        return None;
    }
    let name = name.to_uppercase();
    let (typos, nearest) = known
        .iter()
        .map(|other| (strsim::osa_distance(&name, other), other))
        .min()?;
    if typos <= MAX_TYPOS.min((name.len() + 1) / 4) {
        return Some(nearest);
    }
    known.iter().map(String::as_str).find(|other| {
        other.split_once('_').is_some_and(|(_, rest)| rest == name)
            || other.rsplit_once('_').is_some_and(|(rest, _)| rest == name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_variable_that_resembles_a_known_one_gets_a_warning() {
        let known = known_names();
        for (name, meant) in [
            ("KAFKA_ADVERTIZE", "KAFKA_ADVERTISE"),
            ("PASWORD", "PASSWORD"),
            ("serve", "SERVE"),
            ("LEASE", "LEASE_MS"),
            ("PLAIN_NAMES", "KAFKA_PLAIN_NAMES"),
        ] {
            assert_eq!(resembled(name, &known), Some(meant));
        }
        for name in [
            "SERVE",
            "SIGN_IN_SECONDS",
            "SERVICE_HOST",
            "KAFKA_PORT",
            "DATA",
            "HTTP",
            "BROKER",
            "SEED",
            "COMMIT",
        ] {
            assert_eq!(resembled(name, &known), None, "{name}");
        }
    }
}
