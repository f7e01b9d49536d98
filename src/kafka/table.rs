//! The table of the Kafka requests that are served, with their versions and field layouts. The table is used to build
//! the ApiVersions response, and to check requests before decoding (`guard`). The connections and the tests use it too.

mod requests;

pub use requests::TABLE;

use super::schema::Field;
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
    pub layout: &'static [Field],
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
