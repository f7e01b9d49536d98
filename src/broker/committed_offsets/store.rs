//! Reads and writes committed offsets, for the protocol servers and the group coordinators.

use crate::LeaderLocation;
use crate::command::{OffsetChangeResult, RangeCommand, RangeResponse};
use crate::committed_offsets::{ConsumerOffsets, OffsetTable};
use crate::ranges::Ranges;
use crate::work::{self, LOOKUP_BYTES};
use crate::{BrokerParts, CommittedOffset, OffsetStoreError, ReaderChange, RemoteReader, StoredOffset};
use cluster::catalog::{Catalog, Charges, Scope, ScopeKey, Tenant, Topic, limit_for_new_groups};
use cluster::raft::ProposeError;
use futures::future::{BoxFuture, join_all};
use partition_log::Offset;
use prost::Message;
use proto::{CommittedOffsetQuery, CommittedOffsetRow};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{PartitionId, RangeId, SYSTEM_RANGE, TopicId};
use storage::machine::Payload;
use storage::version::FIRST_STORE_VERSION;

/// The size limit, in bytes, of a list of a topic's committed offsets. Once the list exceeds it, further readers are
/// left out, because no response could hold them.
const MAX_LISTED_BYTES: usize = 32 << 20;

/// Reads and changes the committed offsets of readers and consumer groups.
///
/// The methods identify a reader by its name and a `scope`, which is a [scope key](cluster::catalog::Scope::key). For a
/// consumer group, that is the key of its group scope. For other readers, it is the key of their database.
pub struct OffsetStore {
    catalog: Catalog,
    ranges: Arc<Ranges>,
    remote: RemoteReader,
    /// See [`BrokerConfig::max_offset_bytes`](crate::BrokerConfig::max_offset_bytes).
    max_bytes: u64,
    plain_database: Option<(String, String)>,
}

impl OffsetStore {
    pub(crate) fn new(parts: &BrokerParts, ranges: Arc<Ranges>, remote: RemoteReader) -> Self {
        let catalog = parts.catalog.clone();
        let max_bytes = parts.config.max_offset_bytes;
        Self {
            catalog,
            ranges,
            remote,
            max_bytes,
            plain_database: parts.config.plain_database.clone(),
        }
    }

    /// Makes sure that the group ids of `scope` keep their meaning if the database of plain names is declared later.
    async fn keep_scope(&self, scope: ScopeKey) -> Result<(), OffsetStoreError> {
        let database = self.plain_database.as_ref().filter(|_| scope.scope() == Scope::Store);
        if let Some(command) = database.and_then(|database| self.catalog.view().command_to_keep_store_groups(database))
        {
            // The offsets are unchanged after any error. The client's retry resolves its group id again.
            let kept = self.catalog.propose(command).await;
            kept.or(Err(ProposeError::NotLeader {
                range: SYSTEM_RANGE,
                leader: None,
            }))?;
        }
        Ok(())
    }

    /// Changes a reader's committed offsets with one entry in the log of the scope's coordinator range. Either all
    /// changes apply or none. Conditions are checked against the state before the command. Committed offsets in dropped
    /// topics are ignored, unless the catalog still lists the topic ([`OffsetStoreError::LostDrop`]).
    pub async fn change(
        &self,
        scope: ScopeKey,
        reader: &str,
        mut changes: Vec<ReaderChange>,
    ) -> Result<(), OffsetStoreError> {
        if changes.is_empty() {
            return Ok(());
        }
        self.keep_scope(scope).await?;
        self.expect_stored(scope, reader, &mut changes).await?;
        let range = self.coordinator_range(scope)?;
        let with_limit = |changes, max_bytes| command(&self.catalog, scope, reader, changes, max_bytes, None);
        let limit = self.limit_for(scope, reader);
        if limit < self.max_bytes {
            let command = with_limit(changes.clone(), limit)?;
            let result = self.outcome(&self.ranges.propose(range, command).await?).await;
            // This node's replica may lag or be absent, so only the leader can confirm that a refused reader is new.
            if result != Err(OffsetStoreError::NoCapacity) || self.of_reader(scope, reader).await?.is_empty() {
                return result;
            }
        }
        let command = with_limit(changes, self.max_bytes)?;
        self.outcome(&self.ranges.propose(range, command).await?).await
    }

    /// A condition that expects the end of a gap also holds for the stored offsets that are reported as that.
    async fn expect_stored(
        &self,
        scope: ScopeKey,
        reader: &str,
        changes: &mut [ReaderChange],
    ) -> Result<(), OffsetStoreError> {
        let mut expected = BTreeMap::new();
        for change in changes {
            if let ReaderChange::SetIf(id, Some(seen @ Offset(1..)), _) = change
                && *seen == self.ranges.first_offset(*id)
            {
                expected.insert(*id, seen);
            }
        }
        if !expected.is_empty() {
            for row in Box::pin(self.list_stored(self.reader_query(scope, reader)?)).await? {
                let stored = Offset(row.committed.unwrap_or_default().offset);
                if let Some(seen) = expected.remove(&PartitionId::new(row.topic, row.index))
                    && (Offset(0)..*seen).contains(&stored)
                {
                    *seen = stored;
                }
            }
        }
        Ok(())
    }

    /// The offset at which a reader that has committed `offset` continues: behind the partition's last
    /// [gap](cluster::catalog::Gaps). Some clients would otherwise take it for out of range, and skip to the end.
    pub fn behind_gap(&self, id: PartitionId, offset: i64) -> i64 {
        if offset < 0 {
            offset
        } else {
            offset.max(self.ranges.first_offset(id).0)
        }
    }

    /// Like [`Self::change`], but applies the changes only if this node still leads the coordinator range in the Raft
    /// term `term`. Use it if the changes were computed from in-memory state that a change of leader invalidates.
    pub async fn change_in(
        &self,
        term: u64,
        scope: ScopeKey,
        reader: &str,
        changes: Vec<ReaderChange>,
    ) -> Result<(), OffsetStoreError> {
        if changes.is_empty() {
            return Ok(());
        }
        self.keep_scope(scope).await?;
        let range = self.coordinator_range(scope)?;
        let replica = self.ranges.get(range).filter(|replica| {
            let now = replica.leadership();
            now.serves_here && now.term == term
        });
        let replica = replica.ok_or(ProposeError::NotLeader { range, leader: None })?;
        // The command carries the term, so that replicas refuse it in any other term. A check here is not enough: this
        // node may lose and regain the leadership before the command is in the log.
        let limit = self.limit_for(scope, reader);
        let command = command(&self.catalog, scope, reader, changes, limit, Some(term))?.encode();
        let response = replica.range.propose(Payload::head(command)).await?;
        self.outcome(&response).await
    }

    /// The outcome of a change, given the range's response. A range ignores committed offsets in the topics that it has
    /// dropped. That counts as a success only if the catalog agrees that those topics are gone.
    async fn outcome(&self, response: &[u8]) -> Result<(), OffsetStoreError> {
        let response = RangeResponse::decode(response);
        changed(&response)?;
        work::count(|work| work.has_changed = true);
        let mut ignored = response.ignored_topics;
        ignored.retain(|topic| self.catalog.view().topic_by_id(*topic).is_some());
        if !ignored.is_empty() {
            // Usually, this member's catalog just has not applied the drop yet.
            let confirmed = Box::pin(self.catalog.confirm()).await;
            let catalog = confirmed.or(Err(ProposeError::Unknown("the topic may have been dropped")))?;
            ignored.retain(|topic| catalog.topic_by_id(*topic).is_some());
        }
        if ignored.is_empty() {
            Ok(())
        } else {
            Err(OffsetStoreError::LostDrop(ignored))
        }
    }

    /// The memory limit for a change of `reader`. It is lower if this node's replica has no offsets of the reader.
    fn limit_for(&self, scope: ScopeKey, reader: &str) -> u64 {
        match self.local_reader(scope, reader, |stored| stored.committed_offsets.len()) {
            None | Some(0) => limit_for_new_groups(self.max_bytes),
            Some(_) => self.max_bytes,
        }
    }

    /// For each range that this node leads: the memory of its readers, and the limit at which new readers are refused.
    pub fn led_charges(&self) -> impl Iterator<Item = (Charges, u64)> {
        let limit = limit_for_new_groups(self.max_bytes);
        let led = self.ranges.led_here().into_iter();
        led.map(move |(_, replica)| (replica.view.committed_offsets.lock().charges.clone(), limit))
    }

    /// All committed offsets of one reader.
    pub async fn of_reader(
        &self,
        scope: ScopeKey,
        reader: &str,
    ) -> Result<Vec<(PartitionId, CommittedOffset)>, OffsetStoreError> {
        let rows = self
            .list_committed(self.reader_query(scope, reader)?)
            .await?
            .into_iter();
        let id = |row: &CommittedOffsetRow| PartitionId::new(row.topic, row.index);
        Ok(rows.map(|row| (id(&row), row.committed.unwrap_or_default())).collect())
    }

    /// The topics in which a reader has positions. Unless `of_any_user`, a client without a user must have made them.
    pub async fn topics_read(
        &self,
        scope: ScopeKey,
        reader: &str,
        of_any_user: bool,
    ) -> Result<BTreeSet<TopicId>, OffsetStoreError> {
        let rows = self
            .list_committed(self.reader_query(scope, reader)?)
            .await?
            .into_iter();
        let positions = rows
            .filter(|row| (of_any_user || row.is_anonymous) && row.committed.as_ref().is_some_and(|at| at.offset >= 0));
        Ok(positions.map(|row| TopicId(row.topic)).collect())
    }

    /// Everything that is stored about a reader. Fails with [`ProposeError::NotLeader`] unless this node leads the
    /// coordinator range of `scope`.
    pub async fn reader(&self, scope: ScopeKey, name: &str) -> Result<ConsumerOffsets, OffsetStoreError> {
        let find = |committed_offsets: &OffsetTable| committed_offsets.reader(scope, name).cloned();
        Ok(self.read_scope(scope, find).await?.unwrap_or_default())
    }

    /// Lists up to `most` readers of a group scope in name order, starting at the name `from`. Each name comes with the
    /// result of `select`. Reads this node's replica.
    pub fn local_page<T>(
        &self,
        scope: ScopeKey,
        from: &str,
        most: usize,
        select: fn(&ConsumerOffsets) -> T,
    ) -> Vec<(String, T)> {
        let page = self.read_local(scope, |committed_offsets| {
            let readers = committed_offsets.readers_from(scope, from).take(most);
            Some(readers.map(|(name, reader)| (name.clone(), select(reader))).collect())
        });
        page.unwrap_or_default()
    }

    /// Confirms that this node leads the coordinator range of `scope`, and waits until it has applied every entry
    /// committed before the call. Waits briefly for a range that is starting.
    pub async fn read_barrier(&self, scope: ScopeKey) -> Result<(), OffsetStoreError> {
        self.read_scope(scope, |_| ()).await
    }

    /// The names of the readers in the group scope `scope` for which `matches` is true. Reads this node's replica of
    /// the coordinator range.
    pub fn local_readers(&self, scope: ScopeKey, matches: impl Fn(&ConsumerOffsets) -> bool) -> Vec<String> {
        let names = self.read_local(scope, |committed_offsets| {
            let readers = committed_offsets.readers(scope).filter(|(_, reader)| matches(reader));
            Some(readers.map(|(name, _)| name.clone()).collect())
        });
        names.unwrap_or_default()
    }

    /// Applies `select` to a reader in this node's replica of the coordinator range. Returns `None` if the replica has
    /// no such reader.
    pub fn local_reader<T>(
        &self,
        scope: ScopeKey,
        name: &str,
        select: impl FnOnce(&ConsumerOffsets) -> T,
    ) -> Option<T> {
        self.read_local(scope, |committed_offsets| {
            committed_offsets.reader(scope, name).map(select)
        })
    }

    /// Reads this node's replica of the coordinator range of `scope`, without a read barrier. Returns `None` if the
    /// node has no such replica.
    fn read_local<T>(&self, scope: ScopeKey, read: impl FnOnce(&OffsetTable) -> Option<T>) -> Option<T> {
        let replica = self.ranges.get(self.coordinator_range(scope).ok()?)?;
        read(&replica.view.committed_offsets.lock())
    }

    /// The readers in all coordinator ranges that this node leads.
    pub fn led_readers(&self) -> BTreeSet<(ScopeKey, String)> {
        let led = self.ranges.led_here().into_iter();
        led.flat_map(|(_, replica)| replica.view.committed_offsets.lock().all())
            .collect()
    }

    /// The committed offsets of one of the readers that [`Self::led_readers`] returns. Excludes commits that are still
    /// in flight.
    pub fn led_offsets(&self, scope: ScopeKey, reader: &str) -> Vec<(PartitionId, Offset)> {
        let offsets = self.read_local(scope, |committed_offsets| {
            let own = committed_offsets.reader(scope, reader)?.committed_offsets.iter();
            Some(
                own.map(|(id, committed)| (*id, Offset(self.behind_gap(*id, committed.offset))))
                    .collect(),
            )
        });
        offsets.unwrap_or_default()
    }

    /// All readers' committed offsets in one topic: (reader, partition, committed offset).
    pub async fn in_topic(&self, topic: &Topic) -> Result<Vec<(String, u32, CommittedOffset)>, OffsetStoreError> {
        let query = CommittedOffsetQuery {
            topic: Some(topic.id.0),
            ..self.query(topic.database.into())?
        };
        let rows = self.list_committed(query).await?.into_iter();
        Ok(rows
            .map(stored)
            .map(|(_, reader, index, at)| (reader, index, at))
            .collect())
    }

    /// Lists the offsets that the readers of the group scopes `scopes` have committed in `topic`. Each coordinator
    /// range gets one request. If a request fails, the list is incomplete, and the error is returned with it.
    ///
    /// Most readers belong to the topic's database, but a Kafka group may also read topics of other databases.
    pub async fn in_scopes(
        &self,
        scopes: &BTreeSet<ScopeKey>,
        topic: TopicId,
    ) -> (Vec<StoredOffset>, Option<OffsetStoreError>) {
        let coordinator_ranges: BTreeSet<RangeId> = {
            let view = self.catalog.view();
            scopes.iter().filter_map(|id| view.coordinator_range(*id)).collect()
        };
        let lists = coordinator_ranges.into_iter().map(|range| {
            self.list_committed(CommittedOffsetQuery {
                range: range.0,
                topic: Some(topic.0),
                ..CommittedOffsetQuery::default()
            })
        });
        let mut all = Vec::new();
        let mut missed = None;
        for kept in join_all(lists).await {
            match kept {
                Ok(kept) => {
                    let kept = kept.into_iter().map(stored);
                    all.extend(kept.filter(|(scope, ..)| scopes.contains(scope)));
                }
                Err(error) => missed = Some(error),
            }
        }
        (all, missed)
    }

    fn coordinator_range(&self, scope: ScopeKey) -> Result<RangeId, OffsetStoreError> {
        self.catalog
            .view()
            .coordinator_range(scope)
            .ok_or(OffsetStoreError::NoDatabase)
    }

    /// A query for the readers of a scope.
    fn query(&self, scope: ScopeKey) -> Result<CommittedOffsetQuery, OffsetStoreError> {
        Ok(CommittedOffsetQuery {
            range: self.coordinator_range(scope)?.0,
            database: Some(scope.0),
            ..CommittedOffsetQuery::default()
        })
    }

    fn reader_query(&self, scope: ScopeKey, reader: &str) -> Result<CommittedOffsetQuery, OffsetStoreError> {
        Ok(CommittedOffsetQuery {
            reader: Some(reader.to_owned()),
            ..self.query(scope)?
        })
    }

    /// Like [`Self::list_stored`], with each offset [behind its gap](Self::behind_gap).
    fn list_committed(
        &self,
        query: CommittedOffsetQuery,
    ) -> BoxFuture<'_, Result<Vec<CommittedOffsetRow>, OffsetStoreError>> {
        Box::pin(async move {
            let mut rows = self.list_stored(query).await?;
            for row in &mut rows {
                let Some(committed) = &mut row.committed else { continue };
                let offset = self.behind_gap(PartitionId::new(row.topic, row.index), committed.offset);
                if offset != committed.offset {
                    // The rest describes lost records. The connector's metadata lists finished ones, counted from here.
                    (committed.offset, committed.leader_epoch) = (offset, -1);
                    committed.metadata.clear();
                }
            }
            Ok(rows)
        })
    }

    /// Runs a query on the leader of the coordinator range. The result contains everything acknowledged before this
    /// call. Waits briefly if there is no leader.
    async fn list_stored(&self, query: CommittedOffsetQuery) -> Result<Vec<CommittedOffsetRow>, OffsetStoreError> {
        let rows = match self.ranges.leader(RangeId(query.range)).await? {
            LeaderLocation::Here => self.list_local(&query).await?,
            LeaderLocation::At(node) => self.remote.list_committed(node, query).await?,
        };
        work::count(|work| work.loaded += LOOKUP_BYTES + rows.iter().map(Message::encoded_len).sum::<usize>());
        Ok(rows)
    }

    /// Runs a query on a coordinator range that this node leads.
    pub(crate) async fn list_local(
        &self,
        query: &CommittedOffsetQuery,
    ) -> Result<Vec<CommittedOffsetRow>, OffsetStoreError> {
        self.read_led(RangeId(query.range), |committed_offsets| {
            select(committed_offsets, query)
        })
        .await
    }

    /// Reads from the coordinator range of `scope`, if this node leads it. Waits briefly for a range that is starting.
    async fn read_scope<T>(
        &self,
        scope: ScopeKey,
        read: impl FnOnce(&OffsetTable) -> T,
    ) -> Result<T, OffsetStoreError> {
        let range = self.coordinator_range(scope)?;
        self.ranges.wait_for_local_leadership(range).await?;
        self.read_led(range, read).await
    }

    /// Reads from a coordinator range that this node leads. The state includes everything acknowledged before this
    /// call.
    async fn read_led<T>(&self, range: RangeId, read: impl FnOnce(&OffsetTable) -> T) -> Result<T, OffsetStoreError> {
        let replica = self
            .ranges
            .get(range)
            .filter(|replica| replica.leadership().serves_here);
        let replica = replica.ok_or(ProposeError::NotLeader { range, leader: None })?;
        replica.range.read_barrier().await?;
        let committed_offsets = replica.view.committed_offsets.lock();
        Ok(read(&committed_offsets))
    }
}

/// Builds the command for `changes`. Fails if the store version does not allow it yet.
pub(crate) fn command(
    catalog: &Catalog,
    scope: ScopeKey,
    reader: &str,
    changes: Vec<ReaderChange>,
    max_bytes: u64,
    term: Option<u64>,
) -> Result<RangeCommand, OffsetStoreError> {
    let command = RangeCommand::ChangeOffsets {
        scope,
        reader: reader.to_owned(),
        changes,
        max_bytes,
        term,
    };
    let needed = command.store_version();
    if needed > catalog.view().store_version().max(FIRST_STORE_VERSION) {
        return Err(OffsetStoreError::NeedsStoreVersion(needed));
    }
    Ok(command)
}

fn select(committed_offsets: &OffsetTable, query: &CommittedOffsetQuery) -> Vec<CommittedOffsetRow> {
    let scope = ScopeKey(query.database.unwrap_or_default());
    let row = |scope: ScopeKey, reader, id: PartitionId, committed| CommittedOffsetRow {
        database: scope.0,
        reader,
        topic: id.topic.0,
        index: id.index,
        committed: Some(committed),
        is_anonymous: false,
    };
    if let (Some(reader), None) = (&query.reader, query.topic) {
        let own = committed_offsets.of(scope, reader).into_iter();
        let stored = committed_offsets.reader(scope, reader);
        let is_anonymous = stored.is_some_and(|stored| stored.account.tenant() == Tenant::Store);
        let own_row = |(id, at)| CommittedOffsetRow {
            is_anonymous,
            ..row(scope, String::new(), id, at)
        };
        return own.map(own_row).collect();
    }
    let topic = TopicId(query.topic.unwrap_or_default());
    let mut rows = Vec::new();
    let mut bytes = 0;
    for of in committed_offsets
        .scopes()
        .filter(|of| query.database.is_none() || *of == scope)
    {
        for (name, reader) in committed_offsets.readers(of) {
            for (id, committed) in reader.in_topic(topic) {
                bytes += size_of::<CommittedOffsetRow>() + name.len() + committed.metadata.len();
                rows.push(row(of, name.clone(), *id, committed.clone()));
            }
            if bytes > MAX_LISTED_BYTES {
                return rows;
            }
        }
    }
    rows
}

fn stored(row: CommittedOffsetRow) -> StoredOffset {
    let committed = row.committed.unwrap_or_default();
    (ScopeKey(row.database), row.reader, row.index, committed)
}

pub(crate) fn changed(response: &RangeResponse) -> Result<(), OffsetStoreError> {
    match response.committed_offsets {
        Some(OffsetChangeResult::Changed) => Ok(()),
        Some(OffsetChangeResult::Conflict) => Err(OffsetStoreError::Conflict),
        Some(OffsetChangeResult::NoCapacity) => Err(OffsetStoreError::NoCapacity),
        None => Err(ProposeError::Unknown("the range's response cannot be read").into()),
    }
}
