//! Finds environment variables that were probably meant for this program, but have no effect.
//!
//! A node refuses them, because it might otherwise run without TLS or users. Other `TESSARIDB_` variables are ignored,
//! because scripts and Kubernetes define such names too.

use super::Config;
use clap::{Command, CommandFactory};
use std::collections::BTreeSet;

const PREFIX: &str = "TESSARIDB_";
/// The variables that have no flag, without the prefix.
const WITHOUT_FLAG: [&str; 3] = ["PASSWORD", "INITIAL_USER", "INITIAL_PASSWORD"];
/// The variables that were removed, without the prefix, each with what to do instead.
const REMOVED: [(&str, &str); 4] = [
    ("KAFKA_VALIDATE", "send only valid records"),
    ("PACK", "set compression.type on the topics"),
    ("REGISTRY_AUTHORITY", "set TESSARIDB_REGISTRY_CA"),
    ("SIGN_IN_SECONDS", "set TESSARIDB_AUTHENTICATION_SECONDS"),
];
/// The largest edit distance that counts as a misspelling.
const MAX_TYPOS: usize = 3;

/// A message for each variable of this process that was removed, or only resembles a known one. It never has the value.
pub fn misspelled_variables() -> Vec<String> {
    let known = known_names();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let warning = |name: String| {
        if let Some((_, advice)) = REMOVED.iter().find(|(old, _)| name.strip_prefix(PREFIX) == Some(old)) {
            return Some(format!("the variable {name} was removed; unset it, and {advice}"));
        }
        let meant = resembled(name.strip_prefix(PREFIX)?, &known)?;
        Some(format!("the variable {name} is unknown; did you mean {PREFIX}{meant}?"))
    };
    names.filter_map(warning).collect()
}

/// Why `name` is refused in the file of `--config`, which has no variables of other programs with this prefix.
pub(super) fn unknown_variable(name: &str) -> Option<String> {
    let uppercase = name.to_ascii_uppercase();
    let own = uppercase.strip_prefix(PREFIX)?;
    let known = known_names();
    let meant = known.get(own).map(String::as_str).or_else(|| resembled(own, &known));
    match meant.map(|meant| format!("{PREFIX}{meant}")) {
        Some(meant) if meant == name => None,
        Some(meant) => Some(format!("the variable {name} is unknown; did you mean {meant}?")),
        None => Some(format!("the variable {name} is unknown; `tessaridb --help` lists all")),
    }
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
    collect(&Config::command(), &mut names);
    names
}

/// The known name that `name` misspells. It may also drop one word, as `LEASE` does from `LEASE_MS`, add one, as
/// `TLS_KEY_FILE` does, or have other forms of its words, as `TLS_CERTIFICATE` has.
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
    let find = |resembles: &dyn Fn(&str) -> bool| known.iter().map(String::as_str).find(|other| resembles(other));
    find(&|other| has_same_words(&name, other))
        .or_else(|| find(&|other| adds_word(other, &name) || other.contains('_') && adds_word(&name, other)))
}

/// Whether `longer` is `shorter` with one more word at its start or its end.
fn adds_word(longer: &str, shorter: &str) -> bool {
    longer.split_once('_').is_some_and(|(_, rest)| rest == shorter)
        || longer.rsplit_once('_').is_some_and(|(rest, _)| rest == shorter)
}

/// Whether the names have several words, and each word abbreviates, or means the same as, that of the other name.
fn has_same_words(one: &str, other: &str) -> bool {
    let words = |name| {
        let usual = |word| match word {
            "CERT" | "CERTIFICATE" | "CRT" => "CREDENTIAL",
            "CA" => "AUTHORITY",
            "SSL" => "TLS",
            word => word,
        };
        Vec::from_iter(str::split(name, '_').map(usual))
    };
    let [one, other] = [one, other].map(words);
    let abbreviates = |short: &str, long: &str| short == long || short.len() >= 3 && long.starts_with(short);
    let is_same = |(one, other): (&&str, &&str)| abbreviates(one, other) || abbreviates(other, one);
    one.len() > 1 && one.len() == other.len() && one.iter().zip(&other).all(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_variable_that_resembles_a_known_one_is_reported() {
        let known = known_names();
        for (name, meant) in [
            ("KAFKA_ADVERTIZE", "KAFKA_ADVERTISE"),
            ("PASWORD", "PASSWORD"),
            ("serve", "SERVE"),
            ("LEASE", "LEASE_MS"),
            ("TLS_CERTIFICATE", "TLS_CERT"),
            ("SSL_KEY", "TLS_KEY"),
            ("TLS_KEY_FILE", "TLS_KEY"),
            ("CLUSTER_CA", "CLUSTER_AUTHORITY"),
            ("INITIAL_USERNAME", "INITIAL_USER"),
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
            "PORT_9092_TCP_ADDR",
            "DEFAULT_ARGUMENTS",
            "UNDER_TEST",
            "KAFKA_VERSION",
            "VERSION",
        ] {
            assert_eq!(resembled(name, &known), None, "{name}");
        }
    }
}
