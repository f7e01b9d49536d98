//! Starts and checks [the clients that live through a give-up](crate::workload::disasters::veterans).

use super::operator::{Done, Operator, PATIENCE_MS, fail};
use crate::workload::disasters::veterans::Veterans;
use crate::workload::disasters::{client, consume};
use storage::ids::RangeId;

impl Operator<'_> {
    /// Gives veterans to each topic that has none.
    pub fn enlist_veterans(&mut self) {
        for topic in self.clients.survival(|survival| survival.topics()) {
            if self.veterans.iter().all(|veterans| veterans.topic.name != topic.name) {
                let veterans = Veterans::new(&self.clients, topic);
                self.world.clients.spawn(veterans.clone().run());
                self.veterans.push(veterans);
            }
        }
    }

    /// These ranges are about to be given up. Earlier faults of their clients may be due to a forced recovery.
    pub fn watch_veterans(&self, lost: &[RangeId]) {
        let catalog = self.catalog();
        for veterans in &self.veterans {
            let topic = &veterans.topic;
            let row = catalog.topic(&topic.namespace_name, &topic.database_name, &topic.name);
            if row.is_some_and(|row| lost.contains(&row.partitions[veterans.partition as usize])) {
                let mut log = veterans.log.lock();
                log.is_given_up = true;
                log.faults.clear();
            }
        }
    }

    /// In each partition that was given up, the producer continues, and all readers get its new records.
    pub fn check_veterans(&mut self) -> Done {
        let listed = self.clients.survival(|survival| survival.topics());
        for veterans in self.veterans.clone() {
            let (topic, partition) = (veterans.topic.clone(), veterans.partition);
            let is_given_up = std::mem::take(&mut veterans.log.lock().is_given_up);
            let catalog = self.catalog();
            let row = catalog.topic(&topic.namespace_name, &topic.database_name, &topic.name);
            let Some(row) = row.filter(|_| is_given_up && listed.iter().any(|one| one.name == topic.name)) else {
                continue;
            };
            let name = format!("{}/{partition}", topic.full_name());
            let first = row.gaps.first_offset(partition);
            // On each new connection, the producer's first batch waits 30 s for earlier ones.
            let deadline = self.world.now + 2 * PATIENCE_MS;
            while veterans.log.lock().produced < first && self.world.now < deadline {
                self.pass(500)?;
            }
            self.wait(|_| Ok((veterans.log.lock().produced < first).then(|| format!("{name} lacks its producer"))))?;
            let mut client = client(&self.clients, "checker");
            let read = async move { consume(&mut client, &topic, partition).await };
            let offsets = Vec::from_iter(self.finish(&format!("{name} cannot be read"), read)?.into_keys());
            self.wait(|_| {
                Ok(veterans
                    .log
                    .lock()
                    .lacks(&offsets)
                    .map(|what| format!("in {name}, {what}")))
            })?;
            if let Some(fault) = veterans.log.lock().faults.first() {
                return fail(format!("after {name} was given up, {fault}"));
            }
            self.world
                .history
                .note(format_args!("operator: the veterans of {name} are well"));
        }
        Ok(())
    }
}
