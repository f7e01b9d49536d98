//! The Kafka listeners: the values of `--kafka`, `--kafka-advertise` and `--kafka-plaintext`, and how they fit
//! together.

use super::{Config, values};
use cluster::catalog::{MAX_LISTENERS, ObjectKind, check_name};
use std::collections::BTreeSet;

/// The value of a flag for one listener: `[NAME=]VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PerListener<T> {
    /// The listener's name; `None` for the unnamed listener.
    pub name: Option<String>,
    pub value: T,
}

pub(super) fn address(text: &str) -> Result<PerListener<String>, String> {
    parse(text, values::address)
}

pub(super) fn advertised(text: &str) -> Result<PerListener<(String, u16)>, String> {
    parse(text, values::advertised)
}

fn parse<T>(text: &str, value: fn(&str) -> Result<T, String>) -> Result<PerListener<T>, String> {
    let Some((name, text)) = text.split_once('=') else {
        return value(text).map(|value| PerListener { name: None, value });
    };
    check_name(ObjectKind::Listener, name).map_err(|error| error.to_string())?;
    Ok(PerListener {
        name: Some(name.to_owned()),
        value: value(text)?,
    })
}

fn find<'v, T>(values: &'v [PerListener<T>], name: Option<&str>) -> Option<&'v T> {
    values
        .iter()
        .find(|one| one.name.as_deref() == name)
        .map(|one| &one.value)
}

fn check_once<T>(flag: &str, values: &[PerListener<T>]) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    match values.iter().find(|one| !seen.insert(&one.name)).map(|one| &one.name) {
        None => Ok(()),
        Some(Some(name)) => Err(format!("{flag} is given twice for the listener {name}")),
        Some(None) => Err(format!(
            "{flag} is given twice without a name: write NAME=HOST:PORT for an additional listener"
        )),
    }
}

impl Config {
    /// The `--kafka` address of a listener. Pass `None` for the unnamed listener.
    pub fn kafka_address(&self, listener: Option<&str>) -> Option<&str> {
        find(&self.listen.kafka, listener).map(String::as_str)
    }

    /// The `--kafka-advertise` address of a listener. Pass `None` for the unnamed listener.
    pub fn advertised_address(&self, listener: Option<&str>) -> Option<(String, u16)> {
        find(&self.kafka.kafka_advertise, listener).cloned()
    }

    pub(super) fn check_listeners(&self) -> Result<(), String> {
        check_once("--kafka", &self.listen.kafka)?;
        check_once("--kafka-advertise", &self.kafka.kafka_advertise)?;
        if self.listen.kafka.len() > MAX_LISTENERS {
            return Err(format!("--kafka may be given at most {MAX_LISTENERS} times"));
        }
        let require = |flag, name: Option<&str>| match (self.kafka_address(name), name) {
            (Some(_), _) => Ok(()),
            (None, None) => Err(format!("{flag} needs --kafka HOST:PORT")),
            (None, Some(name)) => Err(format!(
                "{flag} names the listener {name}, which needs --kafka {name}=HOST:PORT"
            )),
        };
        for advertised in &self.kafka.kafka_advertise {
            require("--kafka-advertise", advertised.name.as_deref())?;
        }
        for name in &self.tls.kafka_plaintext {
            require("--kafka-plaintext", Some(name))?;
            if self.tls.require_client_tls {
                return Err(format!("--require-client-tls forbids --kafka-plaintext {name}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(flags: &str) -> Result<Config, String> {
        let line = format!("tessaridb data --kafka 0.0.0.0:9092 --kafka outside=[::]:9094 {flags}");
        Config::read_from(line.split_whitespace()).map_err(|error| error.to_string())
    }

    #[test]
    fn each_listener_has_its_own_addresses() {
        let config = read("--kafka-advertise outside=lb:1,inside.example:2").unwrap();
        assert_eq!(config.kafka_address(Some("outside")), Some("[::]:9094"));
        assert_eq!(config.advertised_address(Some("outside")), Some(("lb".into(), 1)));
        assert_eq!(config.advertised_address(None), Some(("inside.example".into(), 2)));
    }

    #[test]
    fn flags_that_do_not_fit_together_are_refused() {
        for (flags, why) in [
            ("--kafka h:1", "twice without a name"),
            ("--kafka outside=h:1", "twice for the listener outside"),
            ("--kafka-advertise outsid=h:1", "needs --kafka outsid="),
            ("--kafka-plaintext inside", "needs --kafka inside="),
            ("--kafka-plaintext outside --require-client-tls", "forbids"),
        ] {
            let error = read(flags).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
