//! Recognises the client libraries that need more than one broker in a Metadata response.
//!
//! Members that share one address are normally reported as a single broker. A client that loses the connection to its
//! only broker forgets all metadata and bootstraps again (KIP-899). Behind a shared address, that happens at every
//! restart of a member, and it harms the Java client and librdkafka. For these two libraries, Metadata therefore lists
//! each member as a separate broker at that address. They then reconnect without bootstrapping again.

use kafka_protocol::messages::MetadataRequest;

/// The major and minor version of the first librdkafka that forgets its known brokers when it bootstraps again.
const FIRST_LIBRDKAFKA: (u32, u32) = (2, 16);

/// A client library, as ApiVersions names it (KIP-511).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientLibrary {
    /// The Java client. If it bootstraps again while it leads a classic group, it assumes that the group's topics have
    /// changed, and starts a rebalance.
    Java,
    /// librdkafka, version [`FIRST_LIBRDKAFKA`] or later. After losing all its brokers, it connects to the bootstrap
    /// servers again (KIP-899). Its consumer can deadlock if it validates its offsets at that time.
    Librdkafka,
    /// Any other library, or a client that does not name its library. Metadata responses to such a client never list
    /// several brokers with the same address, because old versions of librdkafka would confuse them.
    Other,
}

impl ClientLibrary {
    pub fn named(name: &str, version: &str) -> Self {
        // Wrappers append the version of librdkafka to their own: "2.16.1-rdkafka-2.16.0".
        let librdkafka = match version.rsplit_once("rdkafka-") {
            Some((_, version)) => Some(version),
            None => (name == "librdkafka" || name.starts_with("confluent-kafka-")).then_some(version),
        };
        let release = |version: &str| {
            let mut numbers = version.trim_start_matches('v').split('.').map(str::parse);
            Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
        };
        if name == "apache-kafka-java" {
            Self::Java
        } else if librdkafka.and_then(release) >= Some(FIRST_LIBRDKAFKA) {
            Self::Librdkafka
        } else {
            Self::Other
        }
    }

    /// Whether the Metadata response to `request` should list [the aliases](crate::endpoints::Brokers::aliases): extra
    /// brokers for the members that share one address. True only if `request` seems to come from a consumer. Admin
    /// tools must not see aliases, because they would ask each one for its groups, and get the same groups several
    /// times.
    pub fn needs_aliases(self, request: &MetadataRequest) -> bool {
        let named = request.topics.as_ref().map(Vec::len);
        match self {
            Self::Java => named != Some(0),
            Self::Librdkafka => named > Some(0) && !request.allow_auto_topic_creation,
            Self::Other => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ClientLibrary::{self, Java, Librdkafka, Other};
    use kafka_protocol::messages::MetadataRequest;

    #[test]
    fn librdkafka_is_recognised_inside_its_wrappers() {
        for (name, version, library) in [
            ("apache-kafka-java", "4.3.0", Java),
            ("librdkafka", "2.16.0", Librdkafka),
            ("librdkafka", "v3.0.0-RC1", Librdkafka),
            ("confluent-kafka-go", "2.16.0", Librdkafka),
            ("confluent-kafka-python", "2.16.1-rdkafka-2.16.0", Librdkafka),
            ("confluent-kafka-javascript", "1.9.0-librdkafka-2.17.0", Librdkafka),
            ("confluent-kafka-python", "2.16.1-rdkafka-2.9.0", Other),
            ("librdkafka", "unknown", Other),
            ("sarama", "3.0.0", Other),
        ] {
            assert_eq!(ClientLibrary::named(name, version), library, "{name} {version}");
        }
    }

    #[test]
    fn consumers_get_aliases_and_searches_for_brokers_do_not() {
        let needs = |topics: Option<usize>| {
            let request = MetadataRequest::default()
                .with_allow_auto_topic_creation(false)
                .with_topics(topics.map(|count| vec![Default::default(); count]));
            [Java, Librdkafka, Other].map(|library| library.needs_aliases(&request))
        };
        assert_eq!(needs(Some(1)), [true, true, false]);
        assert_eq!(needs(None), [true, false, false]);
        assert_eq!(needs(Some(0)), [false; 3]);
    }
}
