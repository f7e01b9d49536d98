//! Checks that a store is ordinary again: that nothing shows that it had a disaster, except for the missing data.

use super::operator::{Done, Operator, fail, name_of};
use super::witness::read;
use crate::invariants::survival::{Records, TopicHistory};
use crate::workload::Clients;
use crate::workload::disasters::admin::{self, SCRATCH};
use crate::workload::disasters::{client, commit, committed, consume, group_ids, produce};
use cluster::catalog::{Gaps, Topic};
use futures::future::join_all;
use ql::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::PartitionId;

impl Operator<'_> {
    pub fn check_ordinary(&mut self) -> Done {
        self.wait(|operator| {
            let catalog = operator.catalog();
            let running = catalog.running_restores().next();
            Ok(running.map(|restore| format!("the restore of {:?} does not end", restore.spec.topic)))
        })?;
        let catalog = self.catalog();
        let undropped = self.clients.survival(|survival| survival.list(&catalog))?;
        // "Repeat the missing drops". The other topics live on, and must be as usable as any.
        let (dropped, revived): (Vec<_>, Vec<_>) = undropped.into_iter().partition(|_| self.one_in(2));
        dropped
            .iter()
            .for_each(|topic| self.clients.survival(|survival| survival.begin_drop(topic)));
        dropped.iter().try_for_each(|topic| self.drop_topic(topic))?;
        self.revived.extend(revived.iter().map(|topic| topic.full_name()));
        let disasters = self.clients.plan.disasters.clone().expect("disasters");
        self.declare_topics(&disasters)?;
        for topic in self.clients.survival(|survival| survival.topics()) {
            self.check_topic(&topic)?;
        }
        revived.iter().try_for_each(|topic| self.drop_topic(topic))?;
        for scratch in catalog
            .namespaces()
            .filter(|namespace| namespace.name.starts_with(SCRATCH))
        {
            let _ = self.run(&format!("DROP NAMESPACE {}", scratch.name))?;
        }
        self.declare_topics(&disasters)?;
        self.resume_backup()?;
        self.check_backup()?;
        if self.one_in(4) {
            self.wait(Self::find_unsettled)?;
            self.try_drop(self.clients.endpoints.some(), "FORCE")?;
            self.replace_lost_members()?;
        }
        self.wait(Self::find_unsettled)?;
        self.check_backup_listing()?;
        let topics = self.clients.survival(|survival| survival.topics());
        topics.iter().try_for_each(|topic| self.check_replicas(topic))
    }

    /// A dropped topic goes, although a member is down on which only the topics of other namespaces depend.
    pub fn check_drop_during_absence(&mut self) -> Done {
        let topics = self.clients.survival(|survival| survival.topics());
        let Some(topic) = topics.iter().find(|topic| topic.namespace_name == "shop") else {
            return Ok(());
        };
        self.drop_topic(topic)?;
        self.wait(|operator| {
            let catalog = operator.catalog();
            let is_kept = catalog.kept_topics().any(|kept| kept.topic.name == topic.name);
            Ok(is_kept.then(|| format!("the dropped topic {} stays while a member is down", topic.name)))
        })
    }

    /// The topic takes records and commits, and has all that must survive.
    fn check_topic(&mut self, topic: &Arc<Topic>) -> Done {
        let name = topic.full_name();
        let history = self.clients.survival(|survival| survival.history(topic));
        let writes = partitions(topic).map(|partition| write(self.clients.clone(), topic.clone(), partition));
        let epochs = self.finish(&format!("{name} takes no records"), join_all(writes))?;
        for (partition, epoch) in partitions(topic).zip(epochs) {
            history.check_epoch(partition, epoch)?;
        }
        let commits = check_groups(self.clients.clone(), history.clone());
        self.finish(&format!("{name} takes no commits"), commits)??;
        self.check_records(topic, &history).map(drop)
    }

    /// Reads `topic`, which must have the records of `history`. Returns the records of each partition.
    fn check_records(&mut self, topic: &Arc<Topic>, history: &TopicHistory) -> Done<Vec<Records>> {
        let reads = partitions(topic).map(|partition| {
            let mut client = client(&self.clients, "checker");
            let topic = topic.clone();
            async move { consume(&mut client, &topic, partition).await }
        });
        let reads = join_all(reads);
        let stored = self.finish(&format!("{} cannot be read", topic.full_name()), reads)?;
        for (partition, records) in partitions(topic).zip(&stored) {
            history.check_records(partition, records)?;
        }
        Ok(stored)
    }

    /// Each replica has what clients read.
    fn check_replicas(&mut self, topic: &Arc<Topic>) -> Done {
        let history = self.clients.survival(|survival| survival.history(topic));
        let stored = self.check_records(topic, &history)?;
        self.wait(|operator| {
            let catalog = operator.catalog();
            let row = catalog.topic(&topic.namespace_name, &topic.database_name, &topic.name);
            let row = row.expect("no client drops topics now");
            for (index, expected) in partitions(topic).zip(&stored) {
                let id = PartitionId { topic: row.id, index };
                let nodes = crate::replicas::open_nodes(operator.world);
                for node in nodes.filter(|node| crate::replicas::holds(node, id)) {
                    let held = node.logs.get(id).map(|log| read(&log)).unwrap_or_default();
                    if let Some(offset) = expected.keys().find(|offset| held.get(offset) != expected.get(offset)) {
                        return Ok(Some(format!(
                            "the replica of {id} on node {} differs at {offset}",
                            node.id.0
                        )));
                    }
                }
            }
            Ok(None)
        })
    }

    /// The backup stops only if the store may have lost something. After a forced recovery, it waits for the operator.
    fn resume_backup(&mut self) -> Done {
        match self.run("BACKUP STORE")? {
            Ok(_) if self.has_new_incarnation => return fail("the backup goes on without FORCE".to_owned()),
            Ok(_) => {}
            Err(error) if self.may_have_lost && error.message.contains("BACKUP STORE FORCE") => {
                self.must("BACKUP STORE FORCE")?;
            }
            Err(error) => return fail(format!("BACKUP STORE fails: {}", error.message)),
        }
        self.may_have_lost = false;
        self.has_new_incarnation = false;
        Ok(())
    }

    /// A topic is restored with all its records.
    fn check_backup(&mut self) -> Done {
        let topics = self.clients.survival(|survival| survival.topics());
        let original = self.clients.endpoints.pick(&topics);
        let history = self.clients.survival(|survival| survival.history(&original));
        self.must("BACKUP STORE")?;
        let (copy, restore) = admin::restore(&self.clients, &original);
        let result = self.must(&restore)?;
        if result.field("state").as_str() != Some("done") {
            return fail(format!("{restore} does not end: {result}"));
        }
        self.check_records(&copy, &history)?;
        self.drop_topic(&copy)
    }

    fn check_backup_listing(&mut self) -> Done {
        let info = self.must("INFO FOR BACKUP")?;
        let dropped = info
            .field("dropped")
            .items()
            .iter()
            .map(|dropped| dropped.field("topic"));
        let mut names = BTreeSet::new();
        let mut listed = dropped.chain(info.field("topics").items()).filter_map(Value::as_str);
        match listed.find(|name| !names.insert(*name) && !self.revived.contains(*name)) {
            Some(name) => fail(format!("the backup lists {name} twice: {info}")),
            None => Ok(()),
        }
    }

    /// Describes work that has not ended, or a problem that health reports on any member.
    fn find_unsettled(&mut self) -> Done<Option<String>> {
        let catalog = self.catalog();
        if let Some(kept) = catalog.kept_topics().next() {
            return Ok(Some(format!("the dropped topic {} stays", kept.topic.full_name())));
        }
        if let Some(row) = catalog.ranges().find(|row| row.split.is_some()) {
            return Ok(Some(format!("the split of range {} does not end", row.id)));
        }
        for node in 0..self.clients.plan.nodes {
            let name = name_of(node);
            let Some(open) = self.world.open(node) else {
                return Ok(Some(format!("{name} is down")));
            };
            if let Some(range) = open.broker.routes().members().reassignments.keys().next() {
                return Ok(Some(format!("the move of range {range} does not end")));
            }
            if !open.is_in_sync() {
                return Ok(Some(format!("{name} is not in sync")));
            }
            match self.run_at(node, "INFO FOR HEALTH")? {
                Ok(health) if health.field("state").as_str() == Some("ok") => {}
                Ok(health) => {
                    let problems = health
                        .field("problems")
                        .items()
                        .iter()
                        .map(|problem| problem.field("what"));
                    let problems: Vec<_> = problems.filter_map(Value::as_str).collect();
                    return Ok(Some(format!("health says {problems:?}")));
                }
                Err(error) => return Ok(Some(format!("{name} shows no health: {}", error.message))),
            }
        }
        Ok(None)
    }
}

fn partitions(topic: &Topic) -> std::ops::Range<u32> {
    0..topic.partitions.len() as u32
}

/// Writes a record, and returns the leader epoch that a new client has found.
async fn write(clients: Clients, topic: Arc<Topic>, partition: u32) -> i32 {
    let mut client = client(&clients, "checker");
    loop {
        if let Some(epoch) = produce(&mut client, &topic, partition).await {
            return epoch;
        }
        clients.endpoints.pause(200).await;
    }
}

/// The groups have their offsets in a topic, and new groups can commit in it.
async fn check_groups(clients: Clients, history: TopicHistory) -> Done {
    let mut client = client(&clients, "checker");
    let topic = &history.topic;
    for group in history.commits.keys() {
        history.check_commit(group, committed(&mut client, topic, group).await)?;
    }
    for group in group_ids("checker", topic) {
        let serial = loop {
            if let Some(serial) = commit(&mut client, topic, &group).await {
                break serial;
            }
            clients.endpoints.pause(200).await;
        };
        let stored = committed(&mut client, topic, &group).await;
        let is_behind_gap = stored > serial && stored % Gaps::STEP == 0;
        if stored != serial && !is_behind_gap {
            return fail(format!(
                "a commit in {} is acknowledged, but not stored",
                topic.full_name()
            ));
        }
    }
    Ok(())
}
