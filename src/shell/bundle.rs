//! `tessaridb bundle`: writes the results of the INFO statements that describe a store to one JSON file.
//!
//! The members leave secrets out of these results, so none reaches this process.

use super::interrupt::run_within;
use super::response::{self, malformed};
use super::store::ParameterSources;
use super::{ReportFormat, Shell, ShellOutcome, StoreError};
use serde_json::{Map, Value as Json, json};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use terminal::{Escaping, errln, escape};

/// The time limit of each statement. It outlasts a node's wait for a silent member, even with the longest lease.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The INFO statements that work without a majority.
const LOCAL_PARTS: [&str; 6] = ["health", "node", "load", "clients", "store", "quotas"];
/// The INFO statements that wait for leaders.
const LEADER_PARTS: [&str; 4] = ["topics", "groups", "queues", "backup"];

/// The flags of `tessaridb bundle`.
#[derive(Clone, Debug, clap::Args)]
pub struct BundleArgs {
    /// The file to create; - means standard output [default: tessaridb-bundle-TIME.json]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,

    /// Format of the summary. The bundle itself is always JSON.
    #[arg(long, value_enum, value_name = "FORM", default_value = "table")]
    pub format: ReportFormat,
}

impl Shell {
    /// Writes a support bundle, and prints what it lacks.
    pub fn bundle(self, arguments: &BundleArgs) -> ShellOutcome {
        let Err(error) = self.write_bundle(arguments) else {
            return ShellOutcome::Done;
        };
        errln!("{error}");
        error.into()
    }

    fn write_bundle(&self, arguments: &BundleArgs) -> Result<(), StoreError> {
        self.contact()?;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut bundle = self.collect_bundle()?;
        bundle["collected_at"] = json!(ql::Value::from_millis(now.as_millis() as i64));
        bundle["collected_through"] = self.store.name().into();
        let default = PathBuf::from(format!("tessaridb-bundle-{}.json", now.as_secs()));
        let path = arguments.output.as_ref().unwrap_or(&default);
        let text = format!("{bundle:#}\n");
        let summary = summary(&bundle, path, arguments.format);
        let written = if path.as_os_str() == "-" {
            let written = terminal::out().write_all(text.as_bytes());
            written.and_then(|()| terminal::err().write_all(summary.as_bytes()))
        } else {
            let file = File::options().write(true).create_new(true).mode(0o600).open(path);
            let written = file.and_then(|file| Escaping(file).write_all(text.as_bytes()));
            written.and_then(|()| terminal::out().write_all(summary.as_bytes()))
        };
        match written {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(StoreError::Unusable(format!(
                "can't write {}: {error}; name another file with --output",
                path.display()
            ))),
            _ => Ok(()),
        }
    }

    fn collect_bundle(&self) -> Result<Json, StoreError> {
        let mut left_out = Map::new();
        let mut bundle = match self.bundle_part("diagnostics") {
            Ok(part) => part,
            Err(error @ (StoreError::Temporary(_) | StoreError::Unusable(_))) => {
                left_out.insert("diagnostics".to_owned(), error.to_string().into());
                json!({ "members": [], "missing": [] })
            }
            Err(error @ StoreError::Failed(_)) => {
                return Err(error
                    .without_span()
                    .with_advice("a bundle needs an owner of the whole store"));
            }
            Err(error) => return Err(error),
        };
        let members = bundle.get_mut("members").and_then(Json::as_array_mut);
        let members = members.ok_or_else(malformed)?;
        for metrics in members.iter_mut().filter_map(|member| member.get_mut("metrics")) {
            // With one series on each line of the file, grep finds a metric.
            *metrics = metrics.as_str().unwrap_or_default().lines().collect();
        }
        for name in LOCAL_PARTS.into_iter().chain(LEADER_PARTS) {
            if LEADER_PARTS.contains(&name) && bundle["health"]["state"] == "down" {
                left_out.insert(name.to_owned(), "there is no majority".into());
                continue;
            }
            match self.bundle_part(name) {
                Ok(part) => bundle[name] = part,
                Err(error) => drop(left_out.insert(name.to_owned(), error.to_string().into())),
            }
        }
        bundle["left_out"] = left_out.into();
        Ok(bundle)
    }

    fn bundle_part(&self, name: &str) -> Result<Json, StoreError> {
        let script = format!("INFO FOR {}", name.to_uppercase());
        let late = || StoreError::Unusable(format!("no response within {} seconds", STATEMENT_TIMEOUT.as_secs()));
        let response = run_within(STATEMENT_TIMEOUT, self.store.execute(&script, &ParameterSources::new()));
        let response = response.ok_or_else(late)??;
        let value = response::values(&response).next().ok_or_else(malformed)?;
        Ok(json!(value))
    }
}

fn summary(bundle: &Json, path: &Path, format: ReportFormat) -> String {
    let list = |name: &str| bundle[name].as_array().into_iter().flatten();
    let text = |value: &Json| escape(value.as_str().unwrap_or_default()).into_owned();
    let members = Vec::from_iter(list("members").map(|member| &member["member"]));
    let file = path.display().to_string();
    if format == ReportFormat::Json {
        let missing = &bundle["missing"];
        let summary = json!({ "file": file, "members": members, "missing": missing, "left_out": bundle["left_out"] });
        return format!("{summary}\n");
    }
    let all = members.len() + list("missing").count();
    let mut out = match all {
        0 => format!("wrote {file}\n"),
        _ => format!("wrote {file}, with {} of {all} members\n", members.len()),
    };
    for member in list("missing") {
        out += &format!("without member {}: {}\n", text(&member["member"]), text(&member["why"]));
    }
    for (part, why) in bundle["left_out"].as_object().into_iter().flatten() {
        out += &format!("without {part}: {}\n", text(why));
    }
    out
}
