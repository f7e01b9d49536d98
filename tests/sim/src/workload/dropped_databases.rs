//! Groups whose databases are dropped keep their offsets in other databases, until the groups are deleted.

use super::Clients;
use super::declare::propose;
use crate::endpoints::Life;
use broker::Position;
use cluster::catalog::{CatalogCommand, Scope};
use consumer_groups::{GroupAddress, GroupError, MemberClaim, PartitionCommit};
use partition_log::Offset;
use std::collections::BTreeMap;
use storage::ids::PartitionId;

const OFFSET: i64 = 7;

/// Goes through the life of one group after another, until the faults are over.
pub async fn run(clients: Clients) {
    let endpoints = &clients.endpoints;
    for round in (0..).take_while(|_| !clients.is_over()) {
        let (namespace, name) = ("shop".to_owned(), format!("old{round}"));
        let address = GroupAddress::new(&name, Scope::Store);
        let define = CatalogCommand::DefineDatabase {
            namespace: namespace.clone(),
            name: name.clone(),
            if_not_exists: true,
        };
        propose(endpoints, endpoints.some(), define.clone()).await;
        let partition = PartitionId {
            topic: clients.topic.id,
            index: 0,
        };
        until_done(&clients, &address, move |life, address| {
            commit(life, address, partition)
        })
        .await;

        // Together, so that the drop can be repeated.
        let drop = CatalogCommand::Batch(vec![define, CatalogCommand::DropDatabase { namespace, name }]);
        propose(endpoints, endpoints.some(), drop).await;
        // The coordinator looks for unused groups meanwhile.
        endpoints.pause(3_000).await;
        let found = until_done(&clients, &address, offsets).await;
        // A restore gives the group the same offset in its copy of the topic.
        if found.get(&partition).map(|position| position.offset) != Some(OFFSET) {
            return clients.wrong(
                "group",
                format!("{} has {found:?} after the drop of its database", address.group),
            );
        }
        until_done(&clients, &address, delete).await;
    }
}

/// Asks one node after another until one gives a result.
async fn until_done<T, F>(
    clients: &Clients,
    address: &GroupAddress,
    request: impl Fn(Life, GroupAddress) -> F + Copy + Send + 'static,
) -> T
where
    F: Future<Output = Option<T>> + Send + 'static,
    T: Send + 'static,
{
    loop {
        let (endpoints, address) = (&clients.endpoints, address.clone());
        if let Ok(Some(result)) = endpoints
            .ask(endpoints.some(), move |life| request(life, address))
            .await
        {
            return result;
        }
        endpoints.pause(100).await;
    }
}

/// Commits as a group whose first topic is in the database of its own name.
async fn commit(life: Life, mut address: GroupAddress, partition: PartitionId) -> Option<()> {
    address.topic_database = Some(life.node().broker.catalog().view().database("shop", &address.group)?.id);
    let claim = MemberClaim {
        member_id: "".into(),
        instance: None,
        generation: -1,
    };
    let commit = PartitionCommit {
        partition,
        offset: Offset(OFFSET),
        leader_epoch: -1,
        metadata: String::new(),
        has_short_name: false,
    };
    life.node().groups.commit(&address, &claim, vec![commit]).await.ok()
}

async fn offsets(life: Life, address: GroupAddress) -> Option<BTreeMap<PartitionId, Position>> {
    life.node().broker.catalog().read_barrier().await.ok()?;
    life.node().groups.offsets(&address).await.ok()
}

async fn delete(life: Life, address: GroupAddress) -> Option<()> {
    matches!(
        life.node().groups.delete(&address).await,
        Ok(()) | Err(GroupError::UnknownGroup)
    )
    .then_some(())
}
