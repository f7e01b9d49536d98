//! Names that exist in the store, for completion.

use super::interrupt::run_within;
use super::response;
use super::selection::Selection;
use super::store::ScriptTarget;
use cluster::catalog::identifier::Identifier;
use ql::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a lookup for completion may take. After that, no names are offered.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);

/// Looks up the names of topics, groups and other objects in the store, for tab completion.
pub(super) struct Names {
    pub(super) store: ScriptTarget,
    pub(super) selected: Selection,
}

impl Names {
    /// Lists the existing names for a placeholder `kind` such as `<topic>`, quoted as statements need them. `typed` is
    /// the part of the name that the user has typed. A topic's full name is completed part by part. Databases are
    /// listed for `namespace`, or else for the selected namespace.
    pub(super) fn of(&self, kind: &str, typed: &str, namespace: Option<&str>) -> Vec<String> {
        match kind {
            "<topic>" => self.topics(typed),
            "<namespace>" => quoted(self.list("INFO FOR STORE", "namespaces")),
            "<database>" => {
                let select = namespace.map(|namespace| format!("USE NAMESPACE {}; ", Identifier(namespace)));
                let script = format!("{}INFO FOR NAMESPACE", select.unwrap_or_default());
                quoted(self.list(&script, "databases"))
            }
            "<user>" => quoted(names(&self.ask("INFO FOR USERS"))),
            "<member>" => quoted(names(self.ask("INFO FOR NODE").field("members"))),
            "<group>" => {
                let groups = names(&self.ask("INFO FOR GROUPS"));
                groups.into_iter().map(|name| Value::String(name).to_string()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Without a dot in `typed`, lists the topics of the selected database and all namespaces. Otherwise lists the
    /// contents of the namespace or database before the last dot.
    fn topics(&self, typed: &str) -> Vec<String> {
        let mut is_quoted = false;
        let parts = typed.split(|character| {
            is_quoted ^= character == '`';
            character == '.' && !is_quoted
        });
        let parts: Vec<&str> = parts.map(|part| part.trim_matches('`')).collect();
        let within = |before: String, names: Vec<String>, after: &str| {
            let names = quoted(names).into_iter();
            names.map(|name| format!("{before}{name}{after}")).collect::<Vec<_>>()
        };
        match parts[..] {
            [namespace, _] => {
                let namespace = Identifier(namespace);
                let script = format!("USE NAMESPACE {namespace}; INFO FOR NAMESPACE");
                within(format!("{namespace}."), self.list(&script, "databases"), ".")
            }
            [namespace, database, _] => {
                let namespace = Identifier(namespace);
                let database = Identifier(database);
                let script = format!("USE NAMESPACE {namespace} DATABASE {database}; INFO FOR DATABASE");
                within(format!("{namespace}.{database}."), self.list(&script, "topics"), "")
            }
            _ => {
                let mut found = quoted(self.list("INFO FOR DATABASE", "topics"));
                found.extend(within(String::new(), self.list("INFO FOR STORE", "namespaces"), "."));
                found
            }
        }
    }

    fn list(&self, script: &str, field: &str) -> Vec<String> {
        texts(self.ask(script).field(field).items().iter())
    }

    /// Runs an `INFO` statement, and returns its value. Returns `NONE` after an error, such as a missing permission.
    fn ask(&self, script: &str) -> Value {
        let script = format!("{}{script}", self.selected.prefix());
        let response = run_within(COMPLETION_TIMEOUT, self.store.execute(&script, &BTreeMap::new()));
        response
            .and_then(|response| Some(response::value(&response.ok()?)))
            .unwrap_or_default()
    }
}

fn texts<'v>(values: impl Iterator<Item = &'v Value>) -> Vec<String> {
    values.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The `name` fields of the objects in `list`.
fn names(list: &Value) -> Vec<String> {
    texts(list.items().iter().map(|item| item.field("name")))
}

/// Puts backticks around the names that need them in a statement.
fn quoted(names: Vec<String>) -> Vec<String> {
    names.iter().map(|name| Identifier(name).to_string()).collect()
}
