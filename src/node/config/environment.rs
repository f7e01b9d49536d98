//! Combines the command line with the environment variables. If they conflict, the command line wins.
//!
//! The variables that configure a node in a service or container apply to every process there. A user may run the shell
//! in that container, with a data directory, `--at` or a script. Those arguments must override the variables that were
//! meant for the node.

use super::{Config, defaults, help, shown};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches};
use std::ffi::OsString;

/// The flags that open a port. With any of them, the process runs as a node.
const PORTS: [&str; 4] = ["serve", "kafka", "resp", "cluster_address"];
/// The node on which a script runs without PATH and --at.
const LOCAL_NODE: &str = "127.0.0.1:9080";
/// Flags of a process that runs TessariQL and exits.
const SCRIPT: [&str; 4] = ["execute", "file", "format", "parameters"];

impl Config {
    /// Reads the configuration of this process. Call it before any thread is started, because `--config` sets
    /// environment variables.
    ///
    /// # Errors
    /// Invalid arguments, or a request for help.
    pub fn read() -> Result<Self, clap::Error> {
        let arguments = Vec::from_iter(std::env::args_os());
        super::load_variables(&arguments)?;
        super::first_word::read(&arguments)
    }

    /// Like [`Self::read`], for these arguments, beginning with the program's name.
    ///
    /// # Errors
    /// See [`Self::read`].
    pub fn read_from(arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Self, clap::Error> {
        let mut arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
        let mut command = Self::command();
        if arguments.iter().any(|argument| argument == "-h") {
            command = help::shorten(command);
        }
        let mut matches = command.try_get_matches_from_mut(&arguments)?;
        let mut config = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
        if config.task.is_some() {
            return Ok(config);
        }
        let missing = std::env::var(defaults::VARIABLE).map(|words| defaults::missing(&words, &matches, &config));
        if let Ok(missing) = missing
            && !missing.is_empty()
        {
            arguments.splice(1..1, missing);
            matches = command.try_get_matches_from_mut(&arguments)?;
            config = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
        }
        config.shown_settings = shown::settings(&command, &matches);
        let typed = |flag: &str| matches.value_source(flag) == Some(ValueSource::CommandLine);
        config
            .resolve_conflicts(typed)
            .map_err(|(kind, message)| command.error(kind, message))
    }

    /// Discards the environment variables that conflict with flags on the command line. `typed` says whether a flag was
    /// given there.
    fn resolve_conflicts(mut self, typed: impl Fn(&str) -> bool) -> Result<Self, (ErrorKind, String)> {
        let any = |flags: &[&str]| flags.iter().any(|flag| typed(flag));
        let conflict = |message: &str| Err((ErrorKind::ArgumentConflict, message.to_owned()));
        let is_client = typed("at");
        let listens = any(&PORTS);
        if is_client && listens {
            return conflict(
                "--at connects to a running node, but --serve, --kafka, --resp and --cluster-address start one: use \
                 one or the other",
            );
        }
        if is_client && !typed("path") {
            self.path = None;
        } else if !is_client && (typed("path") || listens) {
            self.script.at = None;
        }
        if self.path.is_some() && self.script.at.is_some() {
            return conflict("PATH opens a local store and --at connects to a running node: give only one of them");
        }
        if self.path.is_none() && any(&SCRIPT) && !listens && !self.script.create {
            self.script.at.get_or_insert_with(|| LOCAL_NODE.to_owned());
        }
        if self.path.is_none() && self.script.at.is_none() {
            let message = "give PATH, the data directory of a store, or --at, the address of a node";
            return Err((ErrorKind::MissingRequiredArgument, message.to_owned()));
        }
        if self.script.at.is_none() && self.script.tls_authority.take().is_some() && typed("tls_authority") {
            return conflict("--tls-authority needs --at");
        }
        if self.is_node() && any(&SCRIPT) {
            if listens {
                return conflict(
                    "-e, -f, --format and --param are for scripts; they can't be combined with --serve, --kafka, \
                     --resp or --cluster-address",
                );
            }
            self.listen.serve = None;
            self.listen.kafka.clear();
            self.listen.resp = None;
            self.cluster.cluster_address = None;
        }
        if self.is_node() {
            self.check_listeners()
                .map_err(|message| (ErrorKind::ArgumentConflict, message))?;
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// Like [`Config::read_from`], with some flags set by environment variables.
    fn read(variables: &[(&str, &'static str)], typed: &[&str]) -> Result<Config, ErrorKind> {
        let mut command = Config::command();
        let ids: Vec<String> = variables
            .iter()
            .map(|(name, _)| {
                let argument = command
                    .get_arguments()
                    .find(|argument| argument.get_env().is_some_and(|variable| variable == *name));
                argument.expect("a variable").get_id().to_string()
            })
            .collect();
        for (id, (_, value)) in ids.iter().zip(variables) {
            command = command.mut_arg(id, |argument| argument.default_value(*value));
        }
        let line = std::iter::once("tessaridb").chain(typed.iter().copied());
        let matches = command.try_get_matches_from(line).map_err(|error| error.kind())?;
        let config = Config::from_arg_matches(&matches).map_err(|error| error.kind())?;
        config
            .resolve_conflicts(|flag| matches.value_source(flag) == Some(ValueSource::CommandLine))
            .map_err(|(kind, _)| kind)
    }

    const NODE: [(&str, &str); 3] = [
        ("TESSARIDB_PATH", "/var/lib/tessaridb"),
        ("TESSARIDB_SERVE", "0.0.0.0:9080"),
        ("TESSARIDB_CLUSTER_ADDRESS", "0.0.0.0:9180"),
    ];
    const CLIENT: [(&str, &str); 2] = [
        ("TESSARIDB_AT", "db.example:9080"),
        ("TESSARIDB_TLS_AUTHORITY", "ca.pem"),
    ];

    #[test]
    fn at_overrides_the_variables_of_a_node() {
        assert!(read(&NODE, &[]).unwrap().is_node());
        let requested = read(&NODE, &["--at", "127.0.0.1:9080", "--tls-authority", "ca.pem"]).unwrap();
        assert_eq!((requested.is_node(), requested.path), (false, None));
        assert_eq!(requested.script.at.as_deref(), Some("127.0.0.1:9080"));
        assert!(requested.script.tls_authority.is_some());
    }

    #[test]
    fn all_commands_take_the_ca_from_the_same_variable() {
        let command = Config::command();
        let arguments = command.get_subcommands().flat_map(|task| task.get_arguments());
        let mut variables: Vec<_> = arguments
            .filter(|argument| argument.get_id() == "tls_authority")
            .map(|argument| argument.get_env())
            .collect();
        variables.dedup();
        assert_eq!(variables, [Some("TESSARIDB_TLS_AUTHORITY".as_ref())]);
    }

    #[test]
    fn a_script_overrides_the_variables_of_a_node() {
        let script = read(&NODE, &["-e", "INFO FOR STORE"]).unwrap();
        assert!(!script.is_node());
        assert_eq!(script.path.as_deref(), Some(Path::new("/var/lib/tessaridb")));
    }

    #[test]
    fn path_and_ports_override_the_variable_for_at() {
        let store = read(&CLIENT, &["./data"]).unwrap();
        assert_eq!((store.is_node(), store.script.at), (false, None));
        assert_eq!(store.script.tls_authority, None);
        let node = read(&CLIENT, &["./data", "--kafka", "127.0.0.1:9092"]).unwrap();
        assert_eq!((node.is_node(), node.script.at), (true, None));
        let data_dir = [CLIENT[0], NODE[0]];
        assert!(read(&data_dir, &["--kafka", "127.0.0.1:9092"]).unwrap().is_node());
        assert_eq!(read(&data_dir, &[]).unwrap_err(), ErrorKind::ArgumentConflict);
        let nowhere = read(&CLIENT, &["--kafka", "127.0.0.1:9092"]);
        assert_eq!(nowhere.unwrap_err(), ErrorKind::MissingRequiredArgument);
    }

    #[test]
    fn a_script_without_a_store_runs_on_the_local_node() {
        assert_eq!(
            read(&[], &["-e", ";"]).unwrap().script.at.as_deref(),
            Some("127.0.0.1:9080")
        );
        assert_eq!(read(&NODE, &["-e", ";"]).unwrap().script.at, None);
        assert!(read(&[], &["--create", "-e", ";"]).is_err());
    }

    #[test]
    fn a_node_advertises_no_kafka_port_that_it_lacks() {
        let advertised = [("TESSARIDB_KAFKA_ADVERTISE", "db.example:9092")];
        let serve = ["./data", "--serve", "127.0.0.1:9080"];
        let refused = read(&advertised, &serve).unwrap_err();
        assert_eq!(refused, ErrorKind::ArgumentConflict);
        let both = [&serve[..], &["--kafka", "127.0.0.1:9092"]].concat();
        assert!(read(&advertised, &both).unwrap().is_node());
        // A client in the node's container inherits the variable, and must ignore it.
        assert!(read(&advertised, &["--at", "127.0.0.1:9080"]).is_ok());
    }

    #[test]
    fn a_script_with_a_port_is_refused() {
        for script in [
            ["-e", ";"],
            ["-f", "declare.tql"],
            ["--format", "table"],
            ["--param", "n=1"],
        ] {
            for port in ["--serve", "--kafka", "--resp"] {
                let both = [&["./data", port, "127.0.0.1:1"][..], &script].concat();
                assert_eq!(read(&[], &both).unwrap_err(), ErrorKind::ArgumentConflict, "{both:?}");
            }
        }
    }
}
