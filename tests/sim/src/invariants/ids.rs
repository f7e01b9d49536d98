//! No id is issued twice, even if a recovery makes the catalog forget that it has issued it.

use super::{Checked, check};
use cluster::catalog::CatalogState;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{BrokerId, DatabaseId, NamespaceId, RangeId, TopicId};

const NAME: &str = "ids";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Id {
    Broker(BrokerId),
    Range(RangeId),
    Namespace(NamespaceId),
    Database(DatabaseId),
    Topic(TopicId),
}

#[derive(Default)]
pub struct Ids {
    /// The version and the ids of the newest catalog. `None` after a rewind.
    newest: Option<(u64, BTreeSet<Id>)>,
    issued: BTreeSet<Id>,
    topic_names: BTreeMap<TopicId, String>,
    producers: BTreeSet<i64>,
}

impl Ids {
    /// The next catalog may be an earlier one, in which dropped objects are back.
    pub fn rewind(&mut self) {
        self.newest = None;
    }

    /// A member that serves clients shows its catalog.
    pub fn show(&mut self, catalog: &CatalogState) -> Checked {
        let version = catalog.version();
        if self.newest.as_ref().is_some_and(|(newest, _)| *newest >= version) {
            return Ok(());
        }
        let ids = ids_in(catalog);
        let before = self.newest.replace((version, ids.clone()));
        let new = before.map(|(_, before)| &ids - &before).unwrap_or_default();
        let mut reused = &new & &self.issued;
        // The catalog adopts a range that it has missed, with its partitions. The child of a new split has none yet.
        let adopted = catalog.ranges().filter(|row| row.moved && row.partitions > 0);
        adopted.for_each(|row| _ = reused.remove(&Id::Range(row.id)));
        self.issued.extend(ids);
        let names = catalog.topics().map(|topic| (topic.id, topic.full_name()));
        self.topic_names.extend(names);
        check(NAME, reused.is_empty(), || format!("{reused:?} is issued again"))
    }

    /// A client has got a producer id.
    pub fn producer(&mut self, id: i64) -> Checked {
        check(NAME, self.producers.insert(id), || {
            format!("the producer id {id} is issued again")
        })
    }

    /// The full name of a topic that any catalog has listed.
    pub fn topic_name(&self, id: TopicId) -> Option<&String> {
        self.topic_names.get(&id)
    }
}

fn ids_in(catalog: &CatalogState) -> BTreeSet<Id> {
    let mut ids = BTreeSet::new();
    ids.extend(catalog.members().map(|member| Id::Broker(member.broker)));
    ids.extend(catalog.ranges().map(|row| Id::Range(row.id)));
    for namespace in catalog.namespaces() {
        ids.insert(Id::Namespace(namespace.id));
        ids.extend(
            catalog
                .databases(namespace.id)
                .map(|database| Id::Database(database.id)),
        );
    }
    ids.extend(catalog.topics().map(|topic| Id::Topic(topic.id)));
    // A restore has taken the ids of its topics before they are listed.
    let restored = catalog.running_restores().flat_map(|restore| &restore.topics);
    ids.extend(restored.map(|(_, id)| Id::Topic(*id)));
    ids
}
