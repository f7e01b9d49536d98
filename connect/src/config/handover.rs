//! The time limits of a hand-over: a stop or a rebalance, in which partitions move to another process.
//!
//! An HTTP handler goes on working when its request is cancelled. If the next owner delivered the key's later records
//! meanwhile, the old one could finish last. So a hand-over waits as long as a delivery may take, and the group must
//! wait longer still.

use super::ConnectorConfig;
use std::time::Duration;

/// The property whose value is also the group's rebalance timeout.
const MAX_POLL_INTERVAL: &str = "max.poll.interval.ms";
/// librdkafka's default for [`MAX_POLL_INTERVAL`], in milliseconds.
const DEFAULT_MAX_POLL_INTERVAL: u128 = 300_000;
/// What a rebalance needs beyond `source.drain`: a heartbeat to notice it, the last commit, and the time to rejoin.
const REBALANCE_MARGIN: Duration = Duration::from_secs(30);
/// The longest wait for deliveries. librdkafka allows at most a day for [`MAX_POLL_INTERVAL`].
const MAX_DRAIN: Duration = Duration::from_secs(23 * 3600);

impl ConnectorConfig {
    /// Sets `source.drain`, raises `max.poll.interval.ms` to fit, and warns of settings that are too short. The Kafka
    /// properties must be resolved.
    pub(super) fn fit_handover(&mut self) {
        let (Some(source), Some(deliver)) = (&mut self.source, &self.deliver) else {
            return;
        };
        let timeout = deliver.timeout;
        let wanted = source.given_drain.unwrap_or(timeout);
        let drain = wanted.min(MAX_DRAIN);
        source.drain = drain;
        if drain < wanted {
            self.warnings.push(format!(
                "source.drain is limited to {drain:?}, because a group cannot wait {wanted:?} for a member"
            ));
        } else if drain < timeout {
            self.warnings.push(format!(
                "source.drain ({drain:?}) is shorter than deliver.timeout ({timeout:?}), so a stop or a rebalance can \
                 reorder the records of a key: remove source.drain, or lower deliver.timeout"
            ));
        }
        let needed = (drain + REBALANCE_MARGIN).as_millis();
        let given: Option<u128> = self.kafka.get(MAX_POLL_INTERVAL).and_then(|text| text.parse().ok());
        if given.unwrap_or(DEFAULT_MAX_POLL_INTERVAL) < needed {
            self.kafka.set(MAX_POLL_INTERVAL, needed.to_string());
            self.warnings.extend(given.map(|given| {
                format!(
                    "kafka.{MAX_POLL_INTERVAL} is raised from {given} to {needed}, so that a rebalance can wait \
                     {drain:?} for deliveries: remove the property, or lower deliver.timeout"
                )
            }));
        }
    }
}
