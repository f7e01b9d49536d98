//! Clients that must get no error while the members change.

use crate::support::acknowledged::Acknowledged;
use crate::support::group_member::{CONSUMER_PROTOCOL, Ledger, Member};
use crate::support::load::{Load, Stream};
use harness::process::Process;
use harness::wait::until;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use std::sync::Arc;

const CLOSED_IN_HANDSHAKE: &str = "handshake failed: Local: Broker transport failure";

/// Idempotent producers, and a consumer group of each protocol that commits what it has read.
pub struct SteadyClients {
    stream: Stream,
    pub acknowledged: Acknowledged,
    load: Load,
    groups: [(Arc<Ledger>, Member); 2],
}

impl SteadyClients {
    pub fn start(nodes: &[Process], stream: Stream, settings: &'static [(&str, &str)]) -> Self {
        let bootstrap = Vec::from_iter(nodes.iter().map(Process::bootstrap)).join(",");
        let acknowledged = Acknowledged::with_settings(settings);
        let load = Load::start(&acknowledged, &bootstrap, stream);
        let groups = [("group.protocol", "classic"), CONSUMER_PROTOCOL].map(|protocol| {
            let ledger = Ledger::new(&bootstrap, stream.topic);
            let settings = [settings, &[protocol, ("group.id", protocol.1)]].concat();
            let member = Member::start_batched(&ledger, 0, &settings, 500);
            (ledger, member)
        });
        Self {
            stream,
            acknowledged,
            load,
            groups,
        }
    }

    /// Waits until each partition has new records, and the groups have caught up.
    pub fn until_progress(&self) {
        for partition in 0..self.stream.partitions {
            let next = self.load.next(partition);
            until("records are stored", || {
                self.acknowledged.first_from(partition as i32, next).is_some()
            });
        }
        let count = self.acknowledged.count() as usize;
        self.groups.iter().for_each(|(ledger, _)| ledger.wait(count));
    }

    /// Stops the clients. None may have seen an error, and each group must have read each record once.
    pub fn finish(self) -> Acknowledged {
        let sent = self.load.finish();
        assert_eq!(self.acknowledged.count(), sent);
        for (ledger, member) in self.groups {
            ledger.wait(sent as usize);
            member.stop();
            ledger.check();
            let mut errors = ledger.client_errors.lock().unwrap().clone();
            errors.retain(|error| !is_reconnect(error));
            // librdkafka reports a connection that closes during the SASL handshake as an authentication error.
            let reasons = ledger.authentication_errors.lock().unwrap().clone();
            if !reasons.is_empty() && reasons.iter().all(|reason| reason.contains(CLOSED_IN_HANDSHAKE)) {
                errors.retain(|error| *error != KafkaError::MessageConsumption(RDKafkaErrorCode::Authentication));
            }
            assert_eq!(errors, [], "{reasons:?}");
        }
        eprintln!("{sent} records were written and read");
        self.acknowledged
    }
}

/// librdkafka reports each closed connection to the application, and reconnects by itself.
fn is_reconnect(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{AllBrokersDown, BrokerTransportFailure};
    matches!(
        error,
        KafkaError::MessageConsumption(BrokerTransportFailure | AllBrokersDown)
    )
}
