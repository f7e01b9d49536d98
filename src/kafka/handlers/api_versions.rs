//! ApiVersions (18): reports the request types and versions that the node supports.

use crate::call::KafkaCall;
use crate::client_library::ClientLibrary;
use crate::table::{Api, TABLE};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::StrBytes;

/// The name of the feature from which Kafka's admin tools infer a broker's release. Producers and consumers ignore it.
const METADATA_VERSION: &str = "metadata.version";
/// The levels of `metadata.version` in Kafka 4.4: the oldest supported level and the current level.
const METADATA_VERSION_LEVELS: (i16, i16) = (7, 33);
/// The store version from which all members serve OffsetCommit and OffsetFetch 10. It is not safe to report these
/// versions earlier, because a request may be forwarded to a coordinator that can't decode it.
const OFFSETS_BY_TOPIC_ID_VERSION: u32 = 2;

/// Reports all served APIs, and `metadata.version` as the only feature. `transaction.version` is left out on purpose,
/// because reporting it as finalized would change what producers send (KIP-890).
pub(crate) async fn api_versions(call: &KafkaCall, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let response = ApiVersionsResponse::default();
    let store_version = call.view().store_version();
    if call.version < 3 {
        call.peer.library.get_or_init(|| ClientLibrary::Other);
        return response.with_api_keys(rows(store_version));
    }
    if !is_name(&request.client_software_name) || !is_name(&request.client_software_version) {
        return response.with_error_code(ResponseError::InvalidRequest.code());
    }
    let library = || ClientLibrary::named(&request.client_software_name, &request.client_software_version);
    call.peer.library.get_or_init(library);
    call.peer
        .meter
        .set_library(&request.client_software_name, &request.client_software_version);
    let name = StrBytes::from_static_str(METADATA_VERSION);
    let (oldest, current) = METADATA_VERSION_LEVELS;
    let supported = SupportedFeatureKey::default()
        .with_name(name.clone())
        .with_min_version(oldest)
        .with_max_version(current);
    let finalized = FinalizedFeatureKey::default()
        .with_name(name)
        .with_min_version_level(current)
        .with_max_version_level(current);
    response
        .with_api_keys(rows(store_version))
        .with_supported_features(vec![supported])
        .with_finalized_features_epoch(0)
        .with_finalized_features(vec![finalized])
}

/// The response to an ApiVersions request whose version is not supported. It is encoded as version 0, and lists the
/// supported versions of ApiVersions.
pub(crate) fn unsupported() -> ApiVersionsResponse {
    ApiVersionsResponse::default()
        .with_error_code(ResponseError::UnsupportedVersion.code())
        .with_api_keys(Vec::from_iter(Api::of(ApiKey::ApiVersions as i16).map(row)))
}

fn rows(store_version: u32) -> Vec<ApiVersion> {
    let rows = TABLE.iter().map(|api| match api.key {
        ApiKey::OffsetCommit | ApiKey::OffsetFetch if store_version < OFFSETS_BY_TOPIC_ID_VERSION => {
            row(api).with_max_version(9)
        }
        _ => row(api),
    });
    rows.collect()
}

fn row(api: &Api) -> ApiVersion {
    ApiVersion::default()
        .with_api_key(api.key as i16)
        .with_min_version(api.min)
        .with_max_version(api.max)
}

/// Whether `text` is a valid client software name or version (KIP-511): letters, digits, `-` and `.`, with a letter or
/// digit at both ends.
fn is_name(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    text.chars().all(inner)
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.ends_with(|c: char| c.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_by_topic_id_wait_for_the_store_version() {
        for key in [ApiKey::OffsetCommit, ApiKey::OffsetFetch] {
            let find = |version| rows(version).into_iter().find(|row| row.api_key == key as i16);
            assert_eq!([1, 2].map(|version| find(version).unwrap().max_version), [9, 10]);
        }
    }

    #[test]
    fn software_names() {
        for good in ["a", "librdkafka", "apache-kafka-java", "3.7.0", "a.b-c"] {
            assert!(is_name(good), "{good}");
        }
        for bad in ["", "-a", "a-", ".", "a b", "a_b", "é"] {
            assert!(!is_name(bad), "{bad}");
        }
    }
}
