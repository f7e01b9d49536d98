//! The settings of Java's consumer, producer and serializers that have no counterpart in the connector.
//!
//! The names are those of Kafka's `ConsumerConfig` and `ProducerConfig`, and of the configuration classes of
//! Confluent's serializers. A name that ends with `*` stands for all that begin like it.

/// What becomes of a setting, with the explanation for the user.
#[derive(Debug, Clone, Copy)]
pub(super) enum Treatment {
    LeftOut(&'static str),
    /// Leaving it out would change how the connector authenticates, or where records go.
    Refused(&'static str),
}

use Treatment::{LeftOut, Refused};

/// The first row with a matching name counts.
const TREATMENTS: [(&str, Treatment); 7] = [
    (
        "sasl.oauthbearer.assertion.file sasl.oauthbearer.assertion.private.key.file",
        Refused("the connector sends no JWT assertions. Use a client secret, in sasl.oauthbearer.client.secret"),
    ),
    (
        "sasl.login.class ssl.engine.factory.class",
        Refused("the connector can't run a Java class. Remove it, and see docs/connect/hosted.md"),
    ),
    (
        "partitioner.class",
        Refused("the connector can't run a Java class. Remove it, and name the partition in each published record"),
    ),
    (
        "use.schema.id use.latest.with.metadata context.name.strategy key.subject.name.strategy \
         value.subject.name.strategy",
        LeftOut("the connector publishes with the latest schema of TOPIC-key and TOPIC-value"),
    ),
    (
        "apicurio.*",
        LeftOut("set registry.url to Apicurio's API for Confluent's clients"),
    ),
    (
        "auto.include.jmx.reporter bootstrap.resolve.* buffer.memory* compression.gzip.* compression.lz4.* \
         compression.zstd.* config.providers* default.api.timeout.ms exclude.internal.topics interceptor.classes \
         internal.* max.block.ms max.poll.records metadata.cluster.* metadata.max.idle.ms metric.reporters metrics.* \
         partitioner.* receive.buffer.bytes sasl.kerberos.* sasl.login.connect.* sasl.login.read.* \
         sasl.login.refresh.* sasl.login.retry.* sasl.oauthbearer.allow.* sasl.oauthbearer.assertion.* \
         sasl.oauthbearer.clock.* sasl.oauthbearer.expected.* sasl.oauthbearer.header.urlencode \
         sasl.oauthbearer.jwks.* sasl.oauthbearer.jwt.validator.class sasl.oauthbearer.scope.claim.name \
         sasl.oauthbearer.sub.claim.name security.providers send.buffer.bytes share.* \
         socket.connection.setup.timeout.max.ms ssl.enabled.protocols ssl.keymanager.* ssl.protocol ssl.provider \
         ssl.secure.random.* ssl.trustmanager.* transaction.*",
        LeftOut("it applies only to Java clients"),
    ),
    (
        "key.* value.* serializer.encoding deserializer.encoding default.list.* auto.register.schemas avro.* \
         derive.type http.* id.compatibility.strict json.* latest.* max.retries max.schemas.per.subject \
         normalize.schemas propagate.schema.tags reference.* retries.* rule.* schema.format schema.reflection \
         skip.known.types specific.* type.property url.randomize use.latest.version wrapper.for.*",
        LeftOut("it applies only to Java's serializers"),
    ),
];

/// `None` for a setting that is translated, or that librdkafka must know.
pub(super) fn treatment(name: &str, value: &str) -> Option<Treatment> {
    let is_match = |known: &str| {
        known
            .strip_suffix('*')
            .map_or(name == known, |start| name.starts_with(start))
    };
    match name {
        _ if value.contains("${file:") || value.contains("${env:") || value.contains("${directory:") => Some(Refused(
            "the connector has no config providers. Remove the line, and set the property in [kafka], where \
             { file = \"PATH\" } and { env = \"NAME\" } work",
        )),
        "partition.assignment.strategy" if value.contains('.') => Some(LeftOut(
            "it names Java classes, and the connector uses cooperative-sticky",
        )),
        "retries" if value == "0" => Some(LeftOut("the connector's retries duplicate no record")),
        "max.in.flight.requests.per.connection" if value.parse().is_ok_and(|count: u32| count > 5) => {
            Some(LeftOut("an idempotent producer allows at most 5"))
        }
        "ssl.cipher.suites" if value.starts_with("TLS_") => Some(Refused(
            "write OpenSSL's names, such as ECDHE-RSA-AES256-GCM-SHA384, or remove the line",
        )),
        _ => (TREATMENTS.iter().find(|(names, _)| names.split(' ').any(is_match))).map(|(_, treatment)| *treatment),
    }
}
