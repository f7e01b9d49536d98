//! Warns about a member without an address for Kafka clients.
//!
//! A node that listens on a wildcard address can't announce one. While it is alone, clients get the address that they
//! used. In a store with several members, the others would claim leadership of its partitions toward clients. If no
//! member has an address, each one names itself the leader of everything.

use cluster::catalog::{Catalog, CatalogState, KafkaAddress};
use storage::ids::NodeId;

/// Logs a warning once this node has other members without knowing its own address. Run it in its own task.
pub(super) async fn warn(catalog: Catalog, node: NodeId) {
    let lacks_address = |view: &CatalogState| lacks_kafka_address(view, node).then_some(());
    catalog.wait_for(lacks_address).await;
    tracing::warn!(
        "other members know no address at which Kafka clients reach this node: \
         start it with --kafka-advertise HOST:PORT, or set KAFKA AT 'HOST:PORT' with ALTER REPLICA"
    );
}

/// Whether the node has other members, but no configured or announced address for Kafka clients. `KAFKA NONE` counts as
/// configured.
fn lacks_kafka_address(state: &CatalogState, node: NodeId) -> bool {
    let own = state.member(node);
    let unnamed = own.is_some_and(|own| own.kafka == KafkaAddress::Reported && own.reported.kafka.is_none());
    unnamed && state.members().filter(|member| member.node.is_some()).nth(1).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::catalog::{CatalogCommand, MemberCommand, MemberSpec, ReportedAddresses};

    #[test]
    fn a_member_without_a_kafka_address_is_reported() {
        let node = NodeId(1);
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node }).unwrap();
        assert!(
            !lacks_kafka_address(&state, node),
            "a lone node is where its clients reach it"
        );
        state.apply(CatalogCommand::JoinNode { node: NodeId(2) }).unwrap();
        assert!(lacks_kafka_address(&state, node));

        let with = |command| {
            let mut state = state.clone();
            state.apply(CatalogCommand::Member(command)).unwrap();
            lacks_kafka_address(&state, node)
        };
        let addresses = ReportedAddresses {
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
