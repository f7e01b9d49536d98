//! StoredReader positions: the interface for protocol servers and group coordinators.

use crate::LeaderLocation;
use crate::command::{PositionVerdict, RangeAnswer, RangeCommand};
use crate::positions::{MemberRows, Positions, StoredReader};
use crate::ranges::Ranges;
use crate::{BrokerParts, GroupMetadata, Position, PositionError, ReaderChange, RemoteReader, StoredPosition};
use cluster::catalog::{Catalog, Topic};
use cluster::peer::proto::{PositionQuery, PositionRow};
use cluster::raft::ProposeError;
use futures::future::join_all;
use partition_log::Offset;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{NamespaceId, PartitionId, RangeId, TopicId};
use storage::machine::Payload;

/// Reads and changes the positions of readers and consumer groups.
pub struct PositionStore {
    catalog: Catalog,
    ranges: Arc<Ranges>,
    remote: RemoteReader,
    /// See [`BrokerConfig::max_position_bytes`](crate::BrokerConfig::max_position_bytes).
    max_bytes: u64,
}

impl PositionStore {
    pub(crate) fn new(parts: &BrokerParts, ranges: Arc<Ranges>, remote: RemoteReader) -> Self {
        let (catalog, max_bytes) = (parts.catalog.clone(), parts.config.max_position_bytes);
        Self {
            catalog,
            ranges,
            remote,
            max_bytes,
        }
    }

    /// Changes a reader's positions with one entry in the log of the namespace's coordinator range. All changes apply
    /// or none. Conditions are checked against the state before. Positions in dropped topics are ignored.
    pub async fn change(
        &self,
        namespace: NamespaceId,
        reader: &str,
        changes: Vec<ReaderChange>,
    ) -> Result<(), PositionError> {
        if changes.is_empty() {
            return Ok(());
        }
        let range = self.coordinator_range(namespace)?;
        let answer = self
            .ranges
            .propose(range, self.command(namespace, reader, changes, None))
            .await?;
        changed(&answer)
    }

    /// Like [`Self::change`], but only while this node leads the coordinator range in `term`. For callers
    /// whose decision depends on state of that term.
    pub async fn change_in(
        &self,
        term: u64,
        namespace: NamespaceId,
        reader: &str,
        changes: Vec<ReaderChange>,
    ) -> Result<(), PositionError> {
        if changes.is_empty() {
            return Ok(());
        }
        let range = self.coordinator_range(namespace)?;
        let held = self.ranges.get(range).filter(|held| {
            let now = held.leadership();
            now.serves_here && now.term == term
        });
        let held = held.ok_or(ProposeError::NotLeader { range, leader: None })?;
        // The lead may be lost and won again before the command is in the log.
        let command = self.command(namespace, reader, changes, Some(term)).encode();
        changed(&held.range.propose(Payload::head(command)).await?)
    }

    fn command(
        &self,
        namespace: NamespaceId,
        reader: &str,
        changes: Vec<ReaderChange>,
        term: Option<u64>,
    ) -> RangeCommand {
        RangeCommand::ChangePositions {
            namespace,
            reader: reader.to_owned(),
            changes,
            max_bytes: self.max_bytes,
            term,
        }
    }

    /// All positions of one reader.
    pub async fn of_reader(
        &self,
        namespace: NamespaceId,
        reader: &str,
    ) -> Result<Vec<(PartitionId, Position)>, PositionError> {
        let query = PositionQuery {
            reader: Some(reader.to_owned()),
            ..self.query(namespace)?
        };
        let rows = self.list_positions(query).await?.into_iter();
        let id = |row: &PositionRow| PartitionId::new(row.topic, row.index);
        Ok(rows.map(|row| (id(&row), row.position.unwrap_or_default())).collect())
    }

    /// Everything that is stored about a reader. Only for the node that leads the namespace's coordinator range; others
    /// get [`ProposeError::NotLeader`].
    pub async fn reader(&self, namespace: NamespaceId, name: &str) -> Result<StoredReader, PositionError> {
        let find = |positions: &Positions| positions.reader(namespace, name).cloned();
        Ok(self.read_namespace(namespace, find).await?.unwrap_or_default())
    }

    /// What `select` takes from the positions of several readers, in order. The list ends with the reader that
    /// brings it to `most` offsets. For the same node as [`Self::reader`].
    pub async fn offsets_of<T>(
        &self,
        namespace: NamespaceId,
        readers: &[String],
        most: usize,
        select: fn(PartitionId, &Position) -> T,
    ) -> Result<Vec<Vec<T>>, PositionError> {
        let list = |positions: &Positions| {
            let (mut all, mut count) = (Vec::new(), 0);
            for name in readers {
                let reader = positions.reader(namespace, name);
                let offsets = reader.into_iter().flat_map(|reader| &reader.positions);
                let offsets: Vec<_> = offsets.map(|(id, position)| select(*id, position)).collect();
                count += offsets.len();
                all.push(offsets);
                if count >= most {
                    break;
                }
            }
            all
        };
        self.read_namespace(namespace, list).await
    }

    /// All readers of a namespace, with their groups' metadata. For the same node as [`Self::reader`].
    pub async fn readers(&self, namespace: NamespaceId) -> Result<Vec<(String, Option<GroupMetadata>)>, PositionError> {
        let list = |positions: &Positions| {
            let readers = positions.readers(namespace);
            readers
                .map(|(name, r)| (name.clone(), r.group.clone()))
                .collect::<Vec<_>>()
        };
        self.read_namespace(namespace, list).await
    }

    /// Resolves once this node surely leads the namespace's coordinator range, and has applied all that was committed
    /// before. Waits briefly for a range that is starting.
    pub async fn read_barrier(&self, namespace: NamespaceId) -> Result<(), PositionError> {
        self.read_namespace(namespace, |_| ()).await
    }

    /// The names of a namespace's readers that match, in this node's copy of the coordinator range.
    pub fn local_readers(&self, namespace: NamespaceId, matches: impl Fn(&StoredReader) -> bool) -> Vec<String> {
        let names = self.read_local(namespace, |positions| {
            let readers = positions.readers(namespace).filter(|(_, reader)| matches(reader));
            Some(readers.map(|(name, _)| name.clone()).collect())
        });
        names.unwrap_or_default()
    }

    /// The metadata and members of a reader's group, in this node's copy of the coordinator range.
    pub fn local_group(&self, namespace: NamespaceId, reader: &str) -> Option<(GroupMetadata, MemberRows)> {
        self.read_local(namespace, |positions| {
            let reader = positions.reader(namespace, reader)?;
            Some((reader.group.clone()?, reader.members.clone()))
        })
    }

    /// Reads this node's copy of a namespace's coordinator range, without a barrier. `None` if it has none.
    fn read_local<T>(&self, namespace: NamespaceId, read: impl FnOnce(&Positions) -> Option<T>) -> Option<T> {
        let held = self.ranges.get(self.coordinator_range(namespace).ok()?)?;
        read(&held.view.positions.lock())
    }

    /// The readers in all coordinator ranges that this node leads.
    pub fn led_readers(&self) -> BTreeSet<(NamespaceId, String)> {
        let led = self.ranges.led_here().into_iter();
        led.flat_map(|(_, held)| held.view.positions.lock().all()).collect()
    }

    /// The committed offsets of one of these readers, without those that are just being committed.
    pub fn led_offsets(&self, namespace: NamespaceId, reader: &str) -> Vec<(PartitionId, Offset)> {
        let offsets = self.read_local(namespace, |positions| {
            let own = positions.reader(namespace, reader)?.positions.iter();
            Some(own.map(|(id, position)| (*id, Offset(position.offset))).collect())
        });
        offsets.unwrap_or_default()
    }

    /// All readers' positions in one topic: (reader, partition, position).
    pub async fn in_topic(&self, topic: &Topic) -> Result<Vec<(String, u32, Position)>, PositionError> {
        let query = PositionQuery {
            topic: Some(topic.id.0),
            ..self.query(topic.namespace)?
        };
        let rows = self.list_positions(query).await?.into_iter();
        Ok(rows
            .map(stored)
            .map(|(_, reader, index, at)| (reader, index, at))
            .collect())
    }

    /// Positions in a topic that readers of these namespaces hold. Each coordinator range gets one request. The error
    /// says why some are missing, if any are.
    ///
    /// A reader belongs to the topic's namespace. The exception is Kafka groups: they belong to the namespace of their
    /// user, or to the one that resolves their unqualified topic names, and may read topics of other namespaces.
    pub async fn in_namespaces(
        &self,
        namespaces: &BTreeSet<NamespaceId>,
        topic: TopicId,
    ) -> (Vec<StoredPosition>, Option<PositionError>) {
        let coordinator_ranges: BTreeSet<RangeId> = {
            let view = self.catalog.view();
            let rows = namespaces.iter().filter_map(|id| view.namespace_by_id(*id));
            rows.map(|row| row.coordinator).collect()
        };
        let lists = coordinator_ranges.into_iter().map(|range| {
            self.list_positions(PositionQuery {
                range: range.0,
                topic: Some(topic.0),
                ..PositionQuery::default()
            })
        });
        let (mut all, mut missed) = (Vec::new(), None);
        for kept in join_all(lists).await {
            match kept {
                Ok(kept) => {
                    let kept = kept.into_iter().map(stored);
                    all.extend(kept.filter(|(namespace, ..)| namespaces.contains(namespace)));
                }
                Err(error) => missed = Some(error),
            }
        }
        (all, missed)
    }

    fn coordinator_range(&self, namespace: NamespaceId) -> Result<RangeId, PositionError> {
        match self.catalog.view().namespace_by_id(namespace) {
            Some(row) => Ok(row.coordinator),
            None => Err(PositionError::NoNamespace),
        }
    }

    /// A query for the readers of a namespace.
    fn query(&self, namespace: NamespaceId) -> Result<PositionQuery, PositionError> {
        Ok(PositionQuery {
            range: self.coordinator_range(namespace)?.0,
            namespace: Some(namespace.0),
            ..PositionQuery::default()
        })
    }

    /// Runs a query on the leader of the coordinator range. The result contains everything acknowledged before this
    /// call. Waits briefly if there is no leader.
    async fn list_positions(&self, query: PositionQuery) -> Result<Vec<PositionRow>, PositionError> {
        match self.ranges.leader(RangeId(query.range)).await? {
            LeaderLocation::Here => self.list_local(&query).await,
            LeaderLocation::At(node) => self.remote.list_positions(node, query).await,
        }
    }

    /// Runs a query on a coordinator range that this node leads.
    pub(crate) async fn list_local(&self, query: &PositionQuery) -> Result<Vec<PositionRow>, PositionError> {
        self.read_led(RangeId(query.range), |positions| select(positions, query))
            .await
    }

    /// Reads from a namespace's coordinator range, if this node leads it. Waits briefly for a range that is starting.
    async fn read_namespace<T>(
        &self,
        namespace: NamespaceId,
        read: impl FnOnce(&Positions) -> T,
    ) -> Result<T, PositionError> {
        let range = self.coordinator_range(namespace)?;
        self.ranges.wait_for_local_lead(range).await?;
        self.read_led(range, read).await
    }

    /// Reads from a coordinator range that this node leads. The state includes everything acknowledged before this
    /// call.
    async fn read_led<T>(&self, range: RangeId, read: impl FnOnce(&Positions) -> T) -> Result<T, PositionError> {
        let held = self.ranges.get(range).filter(|held| held.leadership().serves_here);
        let held = held.ok_or(ProposeError::NotLeader { range, leader: None })?;
        held.range.read_barrier().await?;
        let positions = held.view.positions.lock();
        Ok(read(&positions))
    }
}

fn select(positions: &Positions, query: &PositionQuery) -> Vec<PositionRow> {
    let namespace = NamespaceId(query.namespace.unwrap_or_default());
    let row = |namespace: NamespaceId, reader, id: PartitionId, position| PositionRow {
        namespace: namespace.0,
        reader,
        topic: id.topic.0,
        index: id.index,
        position: Some(position),
    };
    if let Some(reader) = &query.reader {
        let own = positions.of(namespace, reader).into_iter();
        return own.map(|(id, at)| row(namespace, String::new(), id, at)).collect();
    }
    let topic = TopicId(query.topic.unwrap_or_default());
    let kept = positions.in_topic_of_all(topic).into_iter();
    let kept = kept.filter(|(of, ..)| query.namespace.is_none() || *of == namespace);
    kept.map(|(of, reader, index, at)| row(of, reader, PartitionId { topic, index }, at))
        .collect()
}

fn stored(row: PositionRow) -> StoredPosition {
    let position = row.position.unwrap_or_default();
    (NamespaceId(row.namespace), row.reader, row.index, position)
}

fn changed(answer: &[u8]) -> Result<(), PositionError> {
    match RangeAnswer::decode(answer).positions {
        Some(PositionVerdict::Changed) => Ok(()),
        Some(PositionVerdict::Moved) => Err(PositionError::Moved),
        Some(PositionVerdict::NoRoom) => Err(PositionError::NoRoom),
        None => Err(ProposeError::Unknown("the range's answer cannot be read").into()),
    }
}
