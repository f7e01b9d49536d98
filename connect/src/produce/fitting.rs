//! Writes records that may be close to their topic's size limit.
//!
//! The limit applies after compression. A record may have fitted into its original topic only thanks to the codec that
//! its producer used. The connector may not be allowed to read a topic's limit, so it can't work out which codec
//! suffices. Instead, it tries each codec until the cluster accepts the record.

use super::publisher::Batching;
use super::{OutgoingRecord, PublishError, Publisher};
use crate::config::{ConfigError, KafkaProperties};
use tokio::sync::OnceCell;

/// Kafka's codecs. Those that usually compress best come first.
const CODECS: [&str; 4] = ["zstd", "gzip", "lz4", "snappy"];

/// A publisher that tries each compression codec before it reports a record as too large.
#[derive(Debug)]
pub struct FittingPublisher {
    kafka: KafkaProperties,
    usual: Publisher,
    /// One publisher for each of `CODECS`, because a producer has a fixed codec. Each connects when it is first needed.
    by_codec: [OnceCell<Publisher>; CODECS.len()],
}

impl FittingPublisher {
    /// Creates a publisher for the cluster that `kafka` configures. Fails if librdkafka refuses the properties.
    pub fn new(kafka: &KafkaProperties) -> Result<Self, ConfigError> {
        Ok(Self {
            kafka: kafka.clone(),
            usual: Publisher::new(kafka)?,
            by_codec: Default::default(),
        })
    }

    /// Writes a record durably. Fails with [`PublishError::TooLarge`] only if no codec makes it fit.
    pub async fn store(&self, topic: &str, record: &OutgoingRecord) -> Result<(), PublishError> {
        let mut outcome = async { self.usual.submit_when_possible(topic, record).await?.await }.await;
        for (codec, publisher) in CODECS.into_iter().zip(&self.by_codec) {
            if !matches!(outcome, Err(PublishError::TooLarge(_))) {
                break;
            }
            let connect = || async { Publisher::with_batching(&self.kafka, Batching::Alone(codec)) };
            let publisher = publisher.get_or_try_init(connect).await;
            let publisher = publisher.map_err(|e| PublishError::Unavailable(e.to_string()))?;
            outcome = publisher.submit_when_possible(topic, record).await?.await;
        }
        outcome.map(drop)
    }
}
