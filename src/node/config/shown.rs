//! The settings as a support bundle shows them.
//!
//! Only flags are shown, whether their values come from the command line, a variable or a default. No flag takes a
//! password or a key: those are in files, or in variables without a flag. A URL may still contain credentials.

use clap::{ArgMatches, Command};
use std::collections::BTreeMap;

const REDACTED: &str = "REDACTED";

/// The value of each flag that has one.
pub(super) fn settings(command: &Command, matches: &ArgMatches) -> BTreeMap<String, String> {
    // The flags without a variable are those of scripts, which may contain anything.
    let flags = command.get_arguments().filter(|flag| flag.get_env().is_some());
    let settings = flags.filter_map(|flag| {
        let id = flag.get_id().as_str();
        let values = matches.try_get_raw(id).ok()??;
        let values = Vec::from_iter(values.map(|value| without_credentials(&value.to_string_lossy())));
        Some((flag.get_long().unwrap_or(id).to_owned(), values.join(",")))
    });
    settings.collect()
}

/// Removes the user, the password, the query and the fragment of a URL, and the path of an HTTP URL. The URL need not
/// be valid, because a password with an unescaped `/` or `#` is still a secret.
fn without_credentials(value: &str) -> String {
    let (scheme, rest) = match value.split_once("://") {
        Some((scheme, rest)) if scheme.trim().chars().all(char::is_alphanumeric) => (format!("{scheme}://"), rest),
        _ => (String::new(), value),
    };
    let is_http = scheme.to_ascii_lowercase().contains("http");
    let begins_secret = |character: char| matches!(character, '?' | '#') || is_http && character == '/';
    let (user, location) = match rest.rsplit_once('@') {
        // The `@` may end a password, or be a part of the query.
        Some((before, _)) if before.contains(begins_secret) => return format!("{scheme}{REDACTED}"),
        Some((_, location)) => (format!("{REDACTED}@"), location),
        None => (String::new(), rest),
    };
    match location.find(begins_secret) {
        Some(at) if at + 1 < location.len() => format!("{scheme}{user}{}{REDACTED}", &location[..=at]),
        _ => format!("{scheme}{user}{location}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_removed_from_every_part_of_a_url() {
        for (value, shown) in [
            ("s3://name/prefix", "s3://name/prefix"),
            ("https://host:1/", "https://host:1/"),
            ("https://ada:se@cret@host", "https://REDACTED@host"),
            ("https://ada:se/c#ret@host", "https://REDACTED"),
            ("https://host?key=se@cret", "https://REDACTED"),
            ("HTTPS://host/secret", "HTTPS://host/REDACTED"),
            ("az://name/prefix#secret", "az://name/prefix#REDACTED"),
            ("ada:se://cret@host", "REDACTED@host"),
        ] {
            assert_eq!(without_credentials(value), shown);
        }
    }
}
