//! The gRPC services of membership: status reports, and adoption into a store.

use super::gossip::{RangeReport, ReplicaReport, StatusReport};
use super::run::Membership;
use super::slow_link::LinkReport;
use crate::catalog::{CatalogProgress, ReportedAddresses, check_rack};
use crate::peer::BrokenLinks;
use crate::peer::{CallingNode, Class, DataDirState, Greeting, PeerError, PeerServer, Peers};
use crate::raft::StateDigest;
use bytes::Bytes;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use proto::adoption_client::AdoptionClient;
use proto::adoption_server::{Adoption, AdoptionServer};
use proto::gossip_client::GossipClient;
use proto::gossip_server::{Gossip, GossipServer};
use proto::{AdoptRequest, AdoptResponse, HostPort, WatchStatusRequest, node_bytes, node_id};
use std::time::Duration;
use storage::clock;
use storage::ids::{BrokerId, NodeId, RangeId};
use storage::machine::RangeUsage;
use tonic::{Request, Response, Status};
use uuid::Uuid;

/// The maximum number of ranges in one status report. It is far more than a store has.
const MAX_RANGES: usize = 4096;

impl Membership {
    /// Registers the membership services for peers.
    pub fn serve(&self, server: PeerServer) -> PeerServer {
        server
            .with(GossipServer::new(self.clone()))
            .for_other_stores(|server| server.with(AdoptionServer::new(self.clone())))
    }
}

#[tonic::async_trait]
impl Gossip for Membership {
    type WatchStatusStream = BoxStream<'static, Result<proto::StatusReport, Status>>;

    async fn watch_status(
        &self,
        request: Request<WatchStatusRequest>,
    ) -> Result<Response<Self::WatchStatusStream>, Status> {
        let caller = request.extensions().get::<CallingNode>().copied();
        let CallingNode(caller) = caller.ok_or_else(|| Status::internal("the caller is unknown"))?;
        let mut reports = self.inner.status_report.subscribe();
        let node_status = self.inner.identity.node_status();
        reports.mark_changed();
        let reports = stream::try_unfold((reports, node_status), move |(mut reports, node_status)| async move {
            if reports.changed().await.is_err() {
                return Ok(None);
            }
            // End the stream if the caller was dropped from the store meanwhile. The error informs the caller of its
            // removal.
            node_status.borrow().admits(caller)?;
            let status = proto::StatusReport {
                // Put the current time into the status report. The report may have been built before this stream began,
                // and its old timestamp would make this node's clock look slow.
                clock_ms: clock::own_ms(),
                ..encode(&reports.borrow_and_update())
            };
            Ok(Some((status, (reports, node_status))))
        });
        Ok(Response::new(reports.boxed()))
    }
}

#[tonic::async_trait]
impl Adoption for Membership {
    async fn adopt(&self, request: Request<AdoptRequest>) -> Result<Response<AdoptResponse>, Status> {
        let AdoptRequest { store, replaces } = request.into_inner();
        let store = Uuid::from_slice(&store).map_err(|_| Status::invalid_argument("a store id must have 16 bytes"))?;
        let node_status = self.inner.identity.node_status().borrow().clone();
        if node_status.store == Some(store) {
            return Ok(Response::new(AdoptResponse {}));
        }
        let may_be_emptied = match node_status.data_dir {
            DataDirState::Empty => replaces.is_none(),
            DataDirState::Damaged(ids) => replaces == Some(ids.encode()),
            DataDirState::Occupied | DataDirState::Unchecked => false,
        };
        if !may_be_emptied {
            return Err(Status::failed_precondition("the node has declarations of its own"));
        }
        // If several stores try to adopt the node, the first request wins.
        let wanted = &self.inner.wanted;
        wanted.send_if_modified(|wanted| wanted.is_none() && wanted.replace(store).is_none());
        if *wanted.borrow() != Some(store) {
            return Err(Status::failed_precondition(
                "another store has already adopted the node",
            ));
        }
        Ok(Response::new(AdoptResponse {}))
    }
}

impl Peers {
    /// Asks the node that sent `greeting` to empty its data directory and join `store`. The node refuses if its state
    /// has changed since the greeting.
    pub(super) async fn adopt(&self, address: &str, greeting: &Greeting, store: Uuid) -> Result<(), PeerError> {
        let mut client = AdoptionClient::new(self.connection(address, Some(greeting.node))?);
        let call = client.adopt(AdoptRequest {
            store: Bytes::copy_from_slice(store.as_bytes()),
            replaces: greeting.data_dir.former_ids().map(|ids| ids.encode()),
        });
        let limit = self.timing().response();
        let response = tokio::time::timeout(limit, call).await;
        response.map_err(|_| PeerError::Unreachable(format!("{address} did not respond in {limit:?}")))??;
        Ok(())
    }

    /// Subscribes to the status reports of a member. The stream ends with an error when the connection breaks.
    pub(super) async fn watch_status(
        &self,
        node: NodeId,
    ) -> Result<impl Stream<Item = Result<StatusReport, PeerError>> + Send + use<>, PeerError> {
        let mut client = GossipClient::new(self.channel(node, Class::Urgent)?);
        let reports = client.watch_status(WatchStatusRequest {}).await?.into_inner();
        Ok(reports.map(|status| Ok(decode(status?)?)))
    }
}

fn encode(status: &StatusReport) -> proto::StatusReport {
    let replica = |(node, report): (&NodeId, &ReplicaReport)| proto::ReplicaReport {
        node: node_bytes(*node),
        voter: report.voter,
        lag_entries: report.lag_entries,
        lag_bytes: report.lag_bytes,
        heard: report.heard,
        filling: report.is_copying,
        lacks_committed: report.lacks_committed,
        is_stalled: report.is_stalled,
    };
    let range = |(range, report): (&RangeId, &RangeReport)| proto::RangeReport {
        range: range.0,
        term: report.term,
        members: report.members.iter().map(replica).collect(),
        usage: Some(proto::RangeUsage {
            bytes: report.usage.bytes,
            largest_bytes: report.usage.largest_bytes,
            traffic: report.usage.traffic,
            largest_traffic: report.usage.largest_traffic,
        }),
    };
    let digest = |&(RangeId(range), StateDigest { index, hash })| proto::RangeDigest { range, index, hash };
    let ReportedAddresses {
        kafka,
        listeners,
        serve,
        rack,
    } = status.client_addresses.clone();
    let address = |(host, port): (String, u16)| HostPort {
        host,
        port: port.into(),
    };
    let join_errors = status.join_errors.iter().map(|(member, why)| (member.0, why.clone()));
    proto::StatusReport {
        kafka: kafka.map(address),
        listeners: listeners.into_iter().map(|(name, at)| (name, address(at))).collect(),
        serve: serve.unwrap_or_default(),
        led: status.led.iter().map(range).collect(),
        stopping: status.stopping,
        supported_store_version: status.supported_store_version,
        clock_ms: status.clock_ms,
        join_errors: join_errors.collect(),
        load: status.load.clone(),
        disk: status.disk.into(),
        write_latency_ms: status.write_latency.map(|latency| latency.as_millis() as u64),
        catalog_version: status.catalog.version,
        permissions_version: status.catalog.permissions_version,
        digests: status.digests.iter().map(digest).collect(),
        rack: rack.unwrap_or_default(),
        copied: status.copied.iter().map(|(range, bytes)| (range.0, *bytes)).collect(),
        fetch_rate: status.fetch_rate,
        process: status.process,
        log_end: status.log_end,
        has_damaged_data_dir: status.has_damaged_data_dir,
        damaged_ranges: status.damaged_ranges.iter().map(|range| range.0).collect(),
        broken_links: encode_links(&status.broken_links),
        has_overdue_commits: status.link.is_overdue,
        has_slow_link: status.link.is_slow,
        send_rate: status.link.send_rate,
    }
}

fn decode(status: proto::StatusReport) -> Result<StatusReport, Status> {
    if status.led.len().max(status.digests.len()) > MAX_RANGES {
        return Err(Status::invalid_argument("too many ranges in a status report"));
    }
    let disk = status.disk();
    let digest = |proto::RangeDigest { range, index, hash }| (RangeId(range), StateDigest { index, hash });
    let address = |at: HostPort| match u16::try_from(at.port) {
        Ok(port) => Ok((at.host, port)),
        Err(_) => Err(Status::invalid_argument("a port must be below 65536")),
    };
    let listeners = status.listeners.into_iter().map(|(name, at)| Ok((name, address(at)?)));
    let replica = |report: proto::ReplicaReport| {
        let replica = ReplicaReport {
            voter: report.voter,
            lag_entries: report.lag_entries,
            lag_bytes: report.lag_bytes,
            heard: report.heard,
            is_copying: report.filling,
            lacks_committed: report.lacks_committed,
            is_stalled: report.is_stalled,
        };
        Ok((node_id(&report.node)?, replica))
    };
    let range = |report: proto::RangeReport| {
        let members = report.members.into_iter().map(replica).collect::<Result<_, Status>>()?;
        let term = report.term;
        let usage = report.usage.unwrap_or_default();
        let usage = RangeUsage {
            bytes: usage.bytes,
            largest_bytes: usage.largest_bytes,
            traffic: usage.traffic,
            largest_traffic: usage.largest_traffic,
        };
        Ok((RangeId(report.range), RangeReport { term, members, usage }))
    };
    Ok(StatusReport {
        clock_ms: status.clock_ms,
        client_addresses: ReportedAddresses {
            kafka: status.kafka.map(address).transpose()?,
            listeners: listeners.collect::<Result<_, Status>>()?,
            serve: Some(status.serve).filter(|serve| !serve.is_empty()),
            rack: Some(status.rack).filter(|rack| check_rack(rack).is_ok()),
        },
        led: status.led.into_iter().map(range).collect::<Result<_, Status>>()?,
        stopping: status.stopping,
        supported_store_version: status.supported_store_version,
        join_errors: status
            .join_errors
            .into_iter()
            .map(|(member, why)| (BrokerId(member), why))
            .collect(),
        load: status.load,
        disk,
        write_latency: status.write_latency_ms.map(Duration::from_millis),
        catalog: CatalogProgress {
            version: status.catalog_version,
            permissions_version: status.permissions_version,
        },
        digests: status.digests.into_iter().map(digest).collect(),
        copied: status
            .copied
            .into_iter()
            .map(|(range, bytes)| (RangeId(range), bytes))
            .collect(),
        fetch_rate: status.fetch_rate,
        process: status.process,
        link: LinkReport {
            is_overdue: status.has_overdue_commits,
            is_slow: status.has_slow_link,
            send_rate: status.send_rate,
        },
        log_end: status.log_end,
        has_damaged_data_dir: status.has_damaged_data_dir,
        damaged_ranges: status.damaged_ranges.into_iter().map(RangeId).collect(),
        broken_links: decode_links(&status.broken_links)?,
    })
}

fn encode_links(links: &BrokenLinks) -> Vec<proto::BrokenLink> {
    let link = |node: &NodeId| proto::BrokenLink {
        node: node_bytes(*node),
        relay: links.relayed.get(node).copied().map(node_bytes),
    };
    links.relayed.keys().chain(&links.cut_off).map(link).collect()
}

fn decode_links(encoded: &[proto::BrokenLink]) -> Result<BrokenLinks, Status> {
    let mut links = BrokenLinks::default();
    for link in encoded {
        let node = node_id(&link.node)?;
        if let Some(relay) = &link.relay {
            links.relayed.insert(node, node_id(relay)?);
        } else {
            links.cut_off.insert(node);
        }
    }
    Ok(links)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::DiskState;

    #[test]
    fn a_status_report_survives_encoding() {
        let report = ReplicaReport {
            voter: true,
            lag_entries: 3,
            lag_bytes: 5000,
            heard: true,
            is_copying: true,
            lacks_committed: true,
            is_stalled: true,
        };
        let range = RangeReport {
            usage: RangeUsage {
                bytes: 9,
                traffic: Some(0),
                ..Default::default()
            },
            term: 7,
            members: [(NodeId(1), report), (NodeId(u128::MAX), ReplicaReport::default())].into(),
        };
        let full = StatusReport {
            copied: [(RangeId(4), 5)].into(),
            fetch_rate: 6,
            link: LinkReport {
                is_overdue: true,
                is_slow: true,
                send_rate: Some(9),
            },
            process: 7,
            log_end: 8,
            has_damaged_data_dir: true,
            damaged_ranges: [RangeId(2)].into(),
            broken_links: BrokenLinks {
                relayed: [(NodeId(2), NodeId(3))].into(),
                cut_off: [NodeId(4)].into(),
            },
            disk: DiskState::Slow,
            write_latency: Some(Duration::from_millis(350)),
            catalog: CatalogProgress {
                version: 9,
                permissions_version: 7,
            },
            digests: vec![(
                RangeId(3),
                StateDigest {
                    index: 5,
                    hash: u64::MAX,
                },
            )],
            client_addresses: ReportedAddresses {
                rack: Some("a".into()),
                kafka: Some(("fd00::1".into(), 9092)),
                listeners: [("outside".into(), ("lb".into(), 9094))].into(),
                serve: Some("db:9080".into()),
            },
            led: [(RangeId(0), range)].into(),
            stopping: true,
            supported_store_version: 4,
            clock_ms: 1_800_000_000_000,
            join_errors: [(BrokerId(3), "no node responds".into())].into(),
            load: Some(proto::MemberLoad {
                appends: 7,
                version: "1.2.3".into(),
                ..proto::MemberLoad::default()
            }),
        };
        for status in [full, StatusReport::default()] {
            assert_eq!(decode(encode(&status)).unwrap(), status);
        }
    }

    #[test]
    fn invalid_status_reports_are_refused() {
        let bad_port = proto::StatusReport {
            kafka: Some(HostPort {
                host: "h".into(),
                port: 70_000,
            }),
            ..proto::StatusReport::default()
        };
        let many = proto::StatusReport {
            led: vec![proto::RangeReport::default(); MAX_RANGES + 1],
            ..proto::StatusReport::default()
        };
        let no_node = proto::StatusReport {
            led: vec![proto::RangeReport {
                members: vec![proto::ReplicaReport::default()],
                ..proto::RangeReport::default()
            }],
            ..proto::StatusReport::default()
        };
        for bad in [bad_port, many, no_node] {
            assert!(decode(bad).is_err());
        }
    }
}
