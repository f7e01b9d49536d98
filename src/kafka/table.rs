//! The table of the Kafka requests that are served, with their versions and field layouts. The table is used to build
//! the ApiVersions response, and to check requests before decoding (`guard`). The connections and the tests use it too.

use super::schema::{BLOB, Field, I8, I8S, I16, I32, I32S, I64, TEXT, TEXTS, UUID, array, structure};
use kafka_protocol::messages::ApiKey;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// A served request type.
#[derive(Clone, Copy, Debug)]
pub struct Api {
    pub key: ApiKey,
    /// Lowest version reported to clients.
    pub min: i16,
    /// Highest version that is served.
    pub max: i16,
    /// Lowest version that is decoded. A request with a lower version closes the connection.
    ///
    /// It is above `min` only for Produce, which advertises version 0 without supporting it. librdkafka before 2.11.1
    /// would otherwise disable compression (KAFKA-18659).
    pub decoded_from: i16,
    /// First version with compact lengths and tagged fields (KIP-482).
    pub flexible_from: i16,
    /// The fields of the request body.
    pub(super) layout: &'static [Field],
    /// The memory that the handler and the response need for each entry of a list in the request, in bytes.
    pub(super) entry_bytes: usize,
    /// How up to date this member's catalog must be to serve the request. `barrier.rs` enforces this.
    pub(super) consistency: Consistency,
}

/// How current this member's catalog must be for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consistency {
    /// The request waits for a read barrier. An outdated response would do harm, because clients take it as final and
    /// do not retry.
    Confirmed,
    /// The request uses this member's catalog, which may be outdated. If the catalog lacks a new topic, that does no
    /// harm, because clients retry. The request waits for a read barrier only before it is denied for lack of a
    /// permission.
    Local,
    /// For requests with which clients look for a leader or coordinator. As with `Local`, the request takes no read
    /// barrier. A member that is cut off from the majority may be unable to answer in full. It then closes the
    /// connection after its response, so that the client asks another member instead of retrying here.
    Discovery,
}

const fn consistency(key: ApiKey) -> Consistency {
    use ApiKey::*;
    match key {
        Metadata | FindCoordinator | InitProducerId => Consistency::Discovery,
        // These requests need no barrier, because the partition's leader decides their outcome.
        Produce | Fetch | ListOffsets | OffsetForLeaderEpoch | ShareFetch | ShareAcknowledge => Consistency::Local,
        // These requests need no barrier, because the group's coordinator decides their outcome.
        JoinGroup | SyncGroup | LeaveGroup | OffsetCommit => Consistency::Local,
        Heartbeat | ConsumerGroupHeartbeat | ShareGroupHeartbeat => Consistency::Local,
        // These requests take no read barrier, because operators need them to diagnose a store that has lost its
        // majority.
        ApiVersions | SaslHandshake | SaslAuthenticate => Consistency::Local,
        DescribeCluster | DescribeQuorum | DescribeLogDirs => Consistency::Local,
        _ => Consistency::Confirmed,
    }
}

/// The `flexible_from` of a request type that has no flexible version.
const NEVER_FLEXIBLE: i16 = i16::MAX;

const fn entry_bytes(key: ApiKey) -> usize {
    match key {
        // Reserve less memory per list entry for these requests. Some of them wait for a long time, and would tie up
        // the memory meanwhile. Others list many partitions, of which only a few appear in the response.
        ApiKey::Fetch | ApiKey::SyncGroup | ApiKey::ConsumerGroupHeartbeat => 128,
        _ => 512,
    }
}

const fn api(key: ApiKey, min: i16, max: i16, flexible_from: i16, layout: &'static [Field]) -> Api {
    Api {
        key,
        min,
        max,
        decoded_from: min,
        flexible_from,
        layout,
        entry_bytes: entry_bytes(key),
        consistency: consistency(key),
    }
}

const ACKNOWLEDGEMENTS: Field = array(&[UUID, array(&[I32, array(&[I64, I64, I8S])])]);

/// All served requests. The fields are in the order of Kafka's message definitions.
#[rustfmt::skip]
pub const TABLE: &[Api] = &[
    Api { decoded_from: 3, ..api(ApiKey::Produce, 0, 13, 9, &[
        TEXT, I16, I32, array(&[TEXT.until(12), UUID.since(13), array(&[I32, BLOB])]),
    ]) },
    api(ApiKey::Fetch, 4, 17, 12, &[
        I32.until(14), I32, I32, I32, I8, I32.since(7), I32.since(7),
        array(&[TEXT.until(12), UUID.since(13), array(&[
            I32, I32.since(9), I64, I32.since(12), I64.since(5), I32, UUID.since(17).tagged(0),
        ])]),
        array(&[TEXT.until(12), UUID.since(13), I32S]).since(7),
        TEXT.since(11), TEXT.tagged(0), structure(&[I32, I64]).since(15).tagged(1),
    ]),
    api(ApiKey::ListOffsets, 1, 10, 6, &[
        I32, I8.since(2), array(&[TEXT, array(&[I32, I32.since(4), I64])]), I32.since(10),
    ]),
    api(ApiKey::Metadata, 0, 13, 9, &[
        array(&[UUID.since(10), TEXT]), I8.since(4), I8.since(8).until(10), I8.since(8),
    ]),
    api(ApiKey::OffsetCommit, 2, 10, 8, &[
        TEXT, I32, TEXT, TEXT.since(7), I64.until(4),
        array(&[TEXT.until(9), UUID.since(10), array(&[I32, I64, I32.since(6), TEXT])]),
    ]),
    api(ApiKey::OffsetFetch, 1, 10, 6, &[
        TEXT.until(7), array(&[TEXT, I32S]).until(7),
        array(&[TEXT, TEXT.since(9), I32.since(9), array(&[TEXT.until(9), UUID.since(10), I32S])]).since(8),
        I8.since(7),
    ]),
    api(ApiKey::FindCoordinator, 0, 6, 3, &[TEXT.until(3), I8.since(1), TEXTS.since(4)]),
    api(ApiKey::JoinGroup, 0, 9, 6, &[
        TEXT, I32, I32.since(1), TEXT, TEXT.since(5), TEXT, array(&[TEXT, BLOB]), TEXT.since(8),
    ]),
    api(ApiKey::Heartbeat, 0, 4, 4, &[TEXT, I32, TEXT, TEXT.since(3)]),
    api(ApiKey::LeaveGroup, 0, 5, 4, &[TEXT, TEXT.until(2), array(&[TEXT, TEXT, TEXT.since(5)]).since(3)]),
    api(ApiKey::SyncGroup, 0, 5, 4, &[
        TEXT, I32, TEXT, TEXT.since(3), TEXT.since(5), TEXT.since(5), array(&[TEXT, BLOB]),
    ]),
    api(ApiKey::DescribeGroups, 0, 6, 5, &[TEXTS, I8.since(3)]),
    api(ApiKey::ListGroups, 0, 5, 3, &[TEXTS.since(4), TEXTS.since(5)]),
    api(ApiKey::SaslHandshake, 0, 1, NEVER_FLEXIBLE, &[TEXT]),
    api(ApiKey::ApiVersions, 0, 4, 3, &[TEXT.since(3), TEXT.since(3)]),
    api(ApiKey::CreateTopics, 2, 7, 5, &[
        array(&[TEXT, I32, I16, array(&[I32, I32S]), array(&[TEXT, TEXT])]), I32, I8,
    ]),
    api(ApiKey::DeleteTopics, 1, 6, 4, &[array(&[TEXT, UUID]).since(6), TEXTS.until(5), I32]),
    api(ApiKey::DeleteRecords, 0, 2, 2, &[array(&[TEXT, array(&[I32, I64])]), I32]),
    api(ApiKey::InitProducerId, 0, 5, 2, &[TEXT, I32, I64.since(3), I16.since(3)]),
    api(ApiKey::OffsetForLeaderEpoch, 2, 4, 4, &[I32.since(3), array(&[TEXT, array(&[I32, I32, I32])])]),
    api(ApiKey::DescribeAcls, 1, 3, 2, &[I8, TEXT, I8, TEXT, TEXT, I8, I8]),
    api(ApiKey::CreateAcls, 1, 3, 2, &[array(&[I8, TEXT, I8, TEXT, TEXT, I8, I8])]),
    api(ApiKey::DeleteAcls, 1, 3, 2, &[array(&[I8, TEXT, I8, TEXT, TEXT, I8, I8])]),
    api(ApiKey::DescribeConfigs, 1, 4, 4, &[array(&[I8, TEXT, TEXTS]), I8, I8.since(3)]),
    api(ApiKey::AlterConfigs, 0, 2, 2, &[array(&[I8, TEXT, array(&[TEXT, TEXT])]), I8]),
    api(ApiKey::DescribeLogDirs, 1, 4, 2, &[array(&[TEXT, I32S])]),
    api(ApiKey::SaslAuthenticate, 0, 2, 2, &[BLOB]),
    api(ApiKey::CreatePartitions, 0, 3, 2, &[array(&[TEXT, I32, array(&[I32S])]), I32, I8]),
    api(ApiKey::DeleteGroups, 0, 2, 2, &[TEXTS]),
    api(ApiKey::ElectLeaders, 0, 2, 2, &[I8.since(1), array(&[TEXT, I32S]), I32]),
    api(ApiKey::IncrementalAlterConfigs, 0, 1, 1, &[array(&[I8, TEXT, array(&[TEXT, I8, TEXT])]), I8]),
    api(ApiKey::ListPartitionReassignments, 0, 0, 0, &[I32, array(&[TEXT, I32S])]),
    api(ApiKey::OffsetDelete, 0, 0, NEVER_FLEXIBLE, &[TEXT, array(&[TEXT, array(&[I32])])]),
    api(ApiKey::DescribeClientQuotas, 0, 1, 1, &[array(&[TEXT, I8, TEXT]), I8]),
    api(ApiKey::AlterClientQuotas, 0, 1, 1, &[array(&[array(&[TEXT, TEXT]), array(&[TEXT, I64, I8])]), I8]),
    api(ApiKey::DescribeUserScramCredentials, 0, 0, 0, &[array(&[TEXT])]),
    api(ApiKey::DescribeQuorum, 0, 2, 0, &[array(&[TEXT, array(&[I32])])]),
    api(ApiKey::DescribeCluster, 0, 2, 0, &[I8, I8.since(1), I8.since(2)]),
    api(ApiKey::ConsumerGroupHeartbeat, 0, 1, 0, &[
        TEXT, TEXT, I32, TEXT, TEXT, I32, TEXTS, TEXT.since(1), TEXT, array(&[UUID, I32S]),
    ]),
    api(ApiKey::ConsumerGroupDescribe, 0, 1, 0, &[TEXTS, I8]),
    api(ApiKey::ShareGroupHeartbeat, 1, 1, 0, &[TEXT, TEXT, I32, TEXT, TEXTS]),
    api(ApiKey::ShareGroupDescribe, 1, 1, 0, &[TEXTS, I8]),
    api(ApiKey::ShareFetch, 1, 2, 0, &[
        TEXT, TEXT, I32, I32, I32, I32, I32, I32, I8.since(2), I8.since(2), ACKNOWLEDGEMENTS, array(&[UUID, I32S]),
    ]),
    api(ApiKey::ShareAcknowledge, 1, 2, 0, &[TEXT, TEXT, I32, I8.since(2), ACKNOWLEDGEMENTS]),
    api(ApiKey::DescribeShareGroupOffsets, 0, 1, 0, &[array(&[TEXT, array(&[TEXT, I32S])])]),
    api(ApiKey::AlterShareGroupOffsets, 0, 0, 0, &[TEXT, array(&[TEXT, array(&[I32, I64])])]),
    api(ApiKey::DeleteShareGroupOffsets, 0, 0, 0, &[TEXT, array(&[TEXT])]),
];

impl Api {
    /// The name of the request type, such as `Produce`.
    pub(super) fn name(&self) -> &'static str {
        static NAMES: LazyLock<BTreeMap<i16, String>> = LazyLock::new(|| {
            TABLE
                .iter()
                .map(|api| (api.key as i16, format!("{:?}", api.key)))
                .collect()
        });
        &NAMES[&(self.key as i16)]
    }

    /// Finds the entry of an API key in [`TABLE`]. `None` if the request type is not served.
    pub fn of(key: i16) -> Option<&'static Api> {
        TABLE.iter().find(|a| a.key as i16 == key)
    }

    /// True if requests of this version are decoded.
    pub fn decodes(&self, version: i16) -> bool {
        (self.decoded_from..=self.max).contains(&version)
    }

    /// True if this version has compact lengths and tagged fields.
    pub fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible_from
    }

    /// Version of the request header.
    pub fn request_header(&self, version: i16) -> i16 {
        if self.is_flexible(version) { 2 } else { 1 }
    }

    /// Version of the response header. ApiVersions always uses 0, so that any client can decode it (KIP-511).
    pub fn response_header(&self, version: i16) -> i16 {
        i16::from(self.is_flexible(version) && self.key != ApiKey::ApiVersions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_versions_are_the_codecs() {
        for api in TABLE {
            for version in api.decoded_from..=api.max {
                let key = api.key;
                let at = format!("{:?} v{version}", api.key);
                assert_eq!(api.request_header(version), key.request_header_version(version), "{at}");
                assert_eq!(
                    api.response_header(version),
                    key.response_header_version(version),
                    "{at}"
                );
            }
        }
    }

    #[test]
    fn keys_are_listed_once_in_order_with_versions_the_codec_has() {
        assert!(TABLE.windows(2).all(|w| (w[0].key as i16) < (w[1].key as i16)));
        for api in TABLE {
            let codec = api.key.valid_versions();
            assert!(codec.min <= api.decoded_from && api.max <= codec.max, "{:?}", api.key);
            assert!(
                api.min <= api.decoded_from && api.decoded_from <= api.max,
                "{:?}",
                api.key
            );
        }
    }
}
