//! Warns at the start about names in the settings that do not resolve yet: a host without an address, or a missing
//! database.

use crate::config::Kafka;
use cluster::catalog::CatalogState;
use std::sync::Arc;
use tokio::net::lookup_host;

/// Logs a warning for each host or database in `settings` that does not resolve. Run it in its own task, because a name
/// server may be slow.
pub(super) async fn warn(settings: Kafka, catalog: Arc<CatalogState>) {
    for problem in problems(&settings, &catalog).await {
        tracing::warn!("{problem}");
    }
}

async fn problems(settings: &Kafka, catalog: &CatalogState) -> Vec<String> {
    let mut problems = Vec::new();
    if let Some((namespace, database)) = &settings.kafka_database
        && !settings.kafka_plain_names
        && catalog.database(namespace, database).is_none()
    {
        problems.push(format!(
            "the database of --kafka-database {namespace}.{database} does not exist yet: \
             declare it with DEFINE NAMESPACE and DEFINE DATABASE"
        ));
    }
    for (host, port) in settings.kafka_advertise.iter().map(|advertised| &advertised.value) {
        let found = lookup_host((host.as_str(), *port)).await.map(drop);
        if let Err(error) = found {
            problems.push(format!(
                "this machine can't resolve the host of --kafka-advertise {host}:{port} ({error}): Kafka clients \
                 that can't resolve it either will not reach this node"
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use clap::Parser;
    use cluster::catalog::{Acknowledge, CatalogCommand};
    use storage::ids::NodeId;

    #[tokio::test]
    async fn a_missing_database_and_an_unknown_host_are_reported() {
        let settings = |advertised| {
            let flags = ["--kafka-database", "shop.orders", "--kafka-advertise", advertised];
            Config::parse_from([&["tessaridb", "./data"][..], &flags].concat()).kafka
        };
        let mut state = CatalogState::default();
        let found = problems(&settings("127.0.0.1:9092"), &state).await;
        assert!(found.len() == 1 && found[0].contains("shop.orders"), "{found:?}");
        let namespace = CatalogCommand::DefineNamespace {
            name: "shop".into(),
            if_not_exists: false,
            replication: None,
            acknowledge: Acknowledge::Majority,
        };
        let database = CatalogCommand::DefineDatabase {
            namespace: "shop".into(),
            name: "orders".into(),
            if_not_exists: false,
        };
        for command in [CatalogCommand::JoinNode { node: NodeId(1) }, namespace, database] {
            state.apply(command).unwrap();
        }
        assert!(problems(&settings("127.0.0.1:9092"), &state).await.is_empty());
        // A name with an empty label fails without a query to a name server.
        let found = problems(&settings("a..b:9092"), &state).await;
        assert!(found.len() == 1 && found[0].contains("a..b:9092"), "{found:?}");
    }
}
