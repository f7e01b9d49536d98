//! The leadership feed: each node publishes the leaders of its ranges, so that every node can find every leader.

use super::dial::{Class, PeerError, Peers};
use bytes::Bytes;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use proto::membership_client::MembershipClient;
use proto::{LeadershipNews, RangeLeader, WatchLeadershipRequest, node_bytes, node_id};
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::{NodeId, RangeId};
use tokio::sync::watch;
use tonic::Status;

/// The leader of a range, as one node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderReport {
    pub range: RangeId,
    /// The Raft term. A report with a lower term than the latest known term is outdated.
    pub term: u64,
    /// The leader in `term`; `None` if unknown.
    pub leader: Option<NodeId>,
}

/// Publishes the leaders of this node's ranges, for other members to watch. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct LeadershipFeed {
    known: watch::Sender<Arc<BTreeMap<RangeId, LeaderReport>>>,
}

impl LeadershipFeed {
    /// Publishes the term and the leader of a range.
    pub(crate) fn publish(&self, news: LeaderReport) {
        self.known.send_if_modified(|known| {
            let new = known.get(&news.range) != Some(&news);
            if new {
                Arc::make_mut(known).insert(news.range, news);
            }
            new
        });
    }

    /// Removes a range that the node no longer has.
    pub(crate) fn forget(&self, range: RangeId) {
        self.known
            .send_if_modified(|known| known.contains_key(&range) && Arc::make_mut(known).remove(&range).is_some());
    }

    /// A watch channel with the known leader of each range.
    pub fn watch(&self) -> watch::Receiver<Arc<BTreeMap<RangeId, LeaderReport>>> {
        self.known.subscribe()
    }

    /// Streams the whole state first, then changes. Rapid changes are merged.
    pub(super) fn stream(&self) -> BoxStream<'static, Result<LeadershipNews, Status>> {
        let mut known = self.known.subscribe();
        known.mark_changed();
        stream::unfold((known, BTreeMap::<RangeId, _>::new()), |(mut known, sent)| async move {
            known.changed().await.ok()?;
            let now = known.borrow_and_update().clone();
            let ranges = now
                .iter()
                .filter(|(range, news)| sent.get(range) != Some(*news))
                .map(|(_, news)| RangeLeader {
                    range: news.range.0,
                    term: news.term,
                    leader: news.leader.map_or_else(Bytes::new, node_bytes),
                })
                .collect();
            let sent = BTreeMap::clone(&now);
            Some((Ok(LeadershipNews { ranges }), (known, sent)))
        })
        .boxed()
    }
}

impl Peers {
    /// Subscribes to a peer's leadership feed: the whole state first, then changes. Ends with an error on disconnect.
    pub async fn watch_leadership(
        &self,
        node: NodeId,
    ) -> Result<impl Stream<Item = Result<Vec<LeaderReport>, PeerError>> + Send + use<>, PeerError> {
        let mut client = MembershipClient::new(self.channel(node, Class::Urgent)?);
        let news = client.watch_leadership(WatchLeadershipRequest {}).await?.into_inner();
        Ok(news.map(|news| {
            let decode = |range: RangeLeader| {
                let leader = (!range.leader.is_empty()).then(|| node_id(&range.leader)).transpose()?;
                Ok(LeaderReport {
                    range: RangeId(range.range),
                    term: range.term,
                    leader,
                })
            };
            Ok(news?.ranges.into_iter().map(decode).collect::<Result<_, Status>>()?)
        }))
    }
}
