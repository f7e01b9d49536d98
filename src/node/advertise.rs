//! The addresses that a member announces for its clients, and the warning if it has none for Kafka clients.
//!
//! A node that listens on a wildcard address, such as `0.0.0.0`, can't announce that address. That is harmless in a
//! single-node store, where the node advertises the address that the client connected to. In a store with several
//! members, the others can't direct clients to this node. Each of them then names itself as the leader of this node's
//! partitions. If no member has an address, each member names itself the leader of all partitions.

use crate::config::Config;
use cluster::catalog::identifier::Identifier;
use cluster::catalog::{Catalog, CatalogState, KafkaAddress, ReportedAddresses};
use std::net::SocketAddr;
use storage::ids::NodeId;

/// The addresses that the node announces to other members. Wildcard addresses are left out. `kafka` has the bound
/// address of each Kafka listener in `config`.
pub(super) fn announced(config: &Config, http: Option<SocketAddr>, kafka: &[SocketAddr]) -> ReportedAddresses {
    let reachable = |address: SocketAddr| {
        let ip = address.ip().to_canonical();
        (!ip.is_unspecified()).then(|| SocketAddr::new(ip, address.port()))
    };
    let mut announced = ReportedAddresses {
        rack: config.cluster.rack.clone().filter(|rack| !rack.is_empty()),
        serve: http.and_then(reachable).map(|address| address.to_string()),
        ..ReportedAddresses::default()
    };
    for (listener, bound) in config.listen.kafka.iter().zip(kafka) {
        let bound = reachable(*bound).map(|at| (at.ip().to_string(), at.port()));
        let address = config.advertised_address(listener.name.as_deref()).or(bound);
        match &listener.name {
            None => announced.kafka = address,
            Some(name) => announced
                .listeners
                .extend(address.map(|address| (name.clone(), address))),
        }
    }
    announced
}

/// What INFO FOR STORE says about a listener that is bound to `bound`.
pub(super) fn described(listener: &kafka::Listener, bound: SocketAddr) -> ql::exec::KafkaListener {
    let ip = Some(bound.ip().to_canonical()).filter(|ip| !ip.is_unspecified());
    let (host, port) = listener.advertise.clone().unzip();
    ql::exec::KafkaListener {
        name: listener.name.clone(),
        host: host.or_else(|| ip.map(|ip| ip.to_string())),
        port: port.unwrap_or(listener.port),
        is_tls: listener.is_tls,
    }
}

/// Warns if the other members know no address for this node's Kafka `listener`, because it is neither in `announced`
/// nor in the catalog. Waits until the store has other members, so run it in its own task.
pub(super) async fn warn(catalog: Catalog, node: NodeId, announced: ReportedAddresses, listener: Option<String>) {
    let (flag, clause) = match &listener {
        None if announced.kafka.is_none() => (String::new(), String::new()),
        Some(name) if !announced.listeners.contains_key(name) => {
            (format!("{name}="), format!("LISTENER {} ", Identifier(name)))
        }
        _ => return,
    };
    let lacks_address = |view: &CatalogState| lacks_kafka_address(view, node, listener.as_deref()).then_some(());
    catalog.wait_for(lacks_address).await;
    tracing::warn!(
        "other members know no address at which Kafka clients reach this node: \
         start it with --kafka-advertise {flag}HOST:PORT, or set KAFKA {clause}AT 'HOST:PORT' with ALTER REPLICA"
    );
}

/// Whether the store has other members, and the catalog has no address at which Kafka clients reach this node's
/// `listener`. False for a member that was declared with `KAFKA NONE`, which has no address on purpose.
fn lacks_kafka_address(state: &CatalogState, node: NodeId, listener: Option<&str>) -> bool {
    let own = state.member(node);
    let unnamed = own.is_some_and(|own| {
        *own.declared_kafka(listener) == KafkaAddress::Reported && own.kafka_address(listener).is_none()
    });
    unnamed && state.members().filter(|member| member.node.is_some()).nth(1).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use cluster::catalog::{CatalogCommand, MemberCommand, MemberSpec, ReportedAddresses};

    #[test]
    fn wildcard_addresses_are_not_announced() {
        let reported_at = |ip: &str, more: &[&str]| {
            let config = Config::parse_from([&["tessaridb", "./data", "--kafka=any:9092"], more].concat());
            let address = SocketAddr::new(ip.parse().unwrap(), 9092);
            announced(&config, Some(address), &[address])
        };
        for wildcard in ["0.0.0.0", "::", "::ffff:0.0.0.0"] {
            assert_eq!(reported_at(wildcard, &[]), ReportedAddresses::default(), "{wildcard}");
            let given = reported_at(wildcard, &["--kafka-advertise", "broker.example:19092"]);
            assert_eq!(given.kafka, Some(("broker.example".into(), 19092)));
        }
        let one = reported_at("::ffff:10.1.2.3", &[]);
        assert_eq!(one.kafka, Some(("10.1.2.3".into(), 9092)));
        assert_eq!(one.serve.as_deref(), Some("10.1.2.3:9092"));
    }

    #[test]
    fn a_member_without_a_kafka_address_is_reported() {
        let node = NodeId(1);
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node }).unwrap();
        assert!(
            !lacks_kafka_address(&state, node, None),
            "a lone node is where its clients reach it"
        );
        state.apply(CatalogCommand::JoinNode { node: NodeId(2) }).unwrap();
        assert!(lacks_kafka_address(&state, node, None));

        let with = |command| {
            let mut state = state.clone();
            state.apply(CatalogCommand::Member(command)).unwrap();
            lacks_kafka_address(&state, node, None)
        };
        let addresses = ReportedAddresses {
            listeners: [].into(),
            rack: None,
            kafka: Some(("a.example".to_owned(), 9092)),
            serve: None,
        };
        assert!(!with(MemberCommand::ReportAddresses { node, addresses }));
        let row = |kafka_at: Option<&str>, hidden| MemberCommand::Define {
            spec: MemberSpec {
                name: "a".to_owned(),
                at: "a:1".to_owned(),
                kafka_at: kafka_at.map(str::to_owned),
                hidden,
                node: Some(node),
                ..MemberSpec::default()
            },
            if_not_exists: false,
        };
        assert!(with(row(None, false)));
        assert!(!with(row(Some("a.example:9092"), false)));
        assert!(!with(row(None, true)), "a hidden member is not advertised");
    }
}
