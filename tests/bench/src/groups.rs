//! Consumer groups of KIP-848: how fast a large one settles and what it costs then, beside Apache Kafka; and how soon
//! many groups are served again after their coordinator is killed.

pub mod connection;

use crate::apache::{kafka_home, start_kafka};
use crate::meter::usage_of;
use crate::peer::{Brokers, TIMEOUT, start_tessaridb};
use anyhow::{Context, Result, ensure};
use connection::Connection;
use futures::future::try_join_all;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest as Heartbeat, CreateTopicsRequest, GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The partitions of each topic.
const TOPIC_SIZE: usize = 100;
/// A stable group rests so long before its cost is measured, for the same time.
const REST: Duration = Duration::from_secs(20);
/// The many groups share so many connections.
const CONNECTIONS: usize = 50;
/// COORDINATOR_LOAD_IN_PROGRESS to NOT_COORDINATOR.
pub const RETRIABLE: std::ops::RangeInclusive<i16> = 14..=16;
const PAUSE: Duration = Duration::from_millis(20);

/// Options of `bench groups`.
#[derive(clap::Args, Debug)]
pub struct Groups {
    /// The tessaridb binary.
    #[arg(long, default_value = "target/release/tessaridb")]
    tessaridb: PathBuf,
    /// A directory for the brokers' data. It must not exist, and is removed afterwards.
    #[arg(long, default_value = "target/bench-groups")]
    dir: PathBuf,
    /// The members of the large group.
    #[arg(long, default_value_t = 1_000)]
    consumers: usize,
    /// Its partitions: a multiple of 100 and of the members.
    #[arg(long, default_value_t = 10_000)]
    partitions: usize,
    /// The groups in the failover, of one member each.
    #[arg(long, default_value_t = 10_000)]
    groups: usize,
    /// Rounds of each measurement. The first ones warm the broker up.
    #[arg(long, default_value_t = 4)]
    rounds: usize,
}

impl Groups {
    /// Prints a line for each result.
    pub fn run(&self) -> Result<()> {
        std::fs::create_dir(&self.dir).context("--dir")?;
        let result = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(self.measure());
        std::fs::remove_dir_all(&self.dir)?;
        result
    }

    async fn measure(&self) -> Result<()> {
        let ours = |nodes, name| start_tessaridb(&self.tessaridb, &self.dir.join(name), nodes, 21_000, 21_010);
        self.large_group("tessaridb", ours(1, "one")?).await?;
        self.failover(ours(3, "three")?).await?;
        let kafka = start_kafka(&kafka_home(Path::new("."))?, &self.dir.join("kafka"), 1, 21_400, "")?;
        self.large_group("Kafka", kafka).await
    }

    async fn large_group(&self, title: &str, brokers: Brokers) -> Result<()> {
        let address = brokers.bootstrap();
        let share = self.partitions / self.consumers;
        let topics = create_topics(&address, self.partitions / TOPIC_SIZE).await?;
        let cpu = || {
            usage_of(&brokers.pids())
                .map(|usage| usage.cpu_s)
                .context("the broker has ended")
        };
        // Kafka goes on creating the partitions' files after it has responded.
        let mut before = 0.0;
        while cpu()? - std::mem::replace(&mut before, cpu()?) > 0.3 {
            sleep(Duration::from_secs(2)).await;
        }
        for round in 0..self.rounds {
            // One after the other, and not measured: so many at once would overflow Kafka's listen queue.
            let mut connections = Vec::new();
            for _ in 0..self.consumers {
                let mut connection = Connection::open(&address).await?;
                while connection.coordinator(&GroupId("large".into())).await?.is_none() {
                    sleep(10 * PAUSE).await;
                }
                connections.push(connection);
            }
            let settled = watch::Sender::new(0);
            let start = Instant::now();
            let before = cpu()?;
            let mut members = JoinSet::new();
            for (number, connection) in connections.into_iter().enumerate() {
                let join = joining(&format!("large{round}"), number, topics.clone());
                members.spawn(consume(connection, join, share, settled.clone()));
            }
            let mut count = settled.subscribe();
            tokio::select! {
                Some(ended) = members.join_next() => return ended?,
                all = timeout(TIMEOUT, count.wait_for(|count| *count == self.consumers)) => drop(all??),
            }
            println!(
                "{title}: settled in {:.2?}, with {:.2} s of CPU time",
                start.elapsed(),
                cpu()? - before
            );
            if round + 1 == self.rounds {
                // The members of the earlier rounds expire meanwhile.
                sleep(2 * REST).await;
                let before = cpu()?;
                sleep(REST).await;
                println!(
                    "{title}: then {:.2} % of a core",
                    (cpu()? - before) / REST.as_secs_f64() * 100.0
                );
            }
        }
        Ok(())
    }

    #[allow(unsafe_code)]
    async fn failover(&self, mut brokers: Brokers) -> Result<()> {
        let addresses: Vec<String> = brokers.bootstrap().split(',').map(str::to_owned).collect();
        let topics = create_topics(&addresses[0], 1).await?;
        let join = |number| joining(&format!("small{number}"), 0, topics.clone());
        let mut members: Vec<Heartbeat> = (0..self.groups).map(join).collect();
        for _ in 0..self.rounds {
            serve_all(&addresses, &mut members).await?;
            sleep(Duration::from_secs(3)).await;
            let coordinator = Connection::open(&addresses[0])
                .await?
                .coordinator(&members[0].group_id)
                .await?;
            let killed = addresses.iter().position(|one| Some(one) == coordinator.as_ref());
            let pid = brokers.pids()[killed.context("no coordinator")?];
            // SAFETY: kill does not touch this process's memory.
            ensure!(
                unsafe { libc::kill(pid as libc::pid_t, libc::SIGKILL) } == 0,
                "can't kill {pid}"
            );
            let start = Instant::now();
            serve_all(&addresses, &mut members).await?;
            println!(
                "tessaridb: {} groups served {:.2?} after the kill",
                self.groups,
                start.elapsed()
            );
            brokers.restart_ended()?;
            sleep(Duration::from_secs(3)).await;
        }
        Ok(())
    }
}

async fn create_topics(address: &str, count: usize) -> Result<Vec<TopicName>> {
    let mut connection = Connection::open(address).await?;
    let mut names = Vec::new();
    for number in 0..count {
        let name = TopicName(StrBytes::from_string(format!("bench.bench.group{number}")));
        let topic = CreatableTopic::default()
            .with_name(name.clone())
            .with_replication_factor(-1);
        let request = CreateTopicsRequest::default().with_topics(vec![topic.with_num_partitions(TOPIC_SIZE as i32)]);
        let error = connection.call(7, &request).await?.topics[0].error_code;
        ensure!(error == 0, "can't create {name:?}: error {error}");
        names.push(name);
    }
    Ok(names)
}

fn joining(group: &str, member: usize, topics: Vec<TopicName>) -> Heartbeat {
    Heartbeat::default()
        .with_group_id(GroupId(StrBytes::from_string(group.to_owned())))
        .with_member_id(StrBytes::from_string(format!("member{member}")))
        .with_rebalance_timeout_ms(300_000)
        .with_subscribed_topic_names(Some(topics))
        .with_topic_partitions(Some(Vec::new()))
}

/// The heartbeat after `last` that says that nothing has changed.
fn unchanged(last: &Heartbeat, epoch: i32) -> Heartbeat {
    let request = Heartbeat::default().with_group_id(last.group_id.clone());
    request.with_member_id(last.member_id.clone()).with_member_epoch(epoch)
}

/// A member, as real clients are: it acknowledges an assignment at once, and else keeps the broker's interval.
/// `settled` counts the members that have `share` partitions.
async fn consume(
    mut connection: Connection,
    mut request: Heartbeat,
    share: usize,
    settled: watch::Sender<usize>,
) -> Result<()> {
    let mut owned = 0;
    loop {
        let response = connection.call(1, &request).await?;
        if RETRIABLE.contains(&response.error_code) {
            sleep(10 * PAUSE).await;
            continue;
        }
        ensure!(
            response.error_code == 0,
            "a heartbeat has error {}",
            response.error_code
        );
        request = unchanged(&request, response.member_epoch);
        let Some(assignment) = response.assignment else {
            sleep(Duration::from_millis(response.heartbeat_interval_ms as u64)).await;
            continue;
        };
        let now = assignment
            .topic_partitions
            .iter()
            .map(|topic| topic.partitions.len())
            .sum();
        settled.send_modify(|count| *count = *count + usize::from(now == share) - usize::from(owned == share));
        owned = now;
        let topics = assignment.topic_partitions.into_iter();
        let topics = topics.map(|t| {
            TopicPartitions::default()
                .with_topic_id(t.topic_id)
                .with_partitions(t.partitions)
        });
        request.topic_partitions = Some(topics.collect());
    }
}

/// Sends each group member's heartbeat until it succeeds. Fails on an error that is not retriable, such as when a
/// member was removed from its group.
async fn serve_all(addresses: &[String], members: &mut [Heartbeat]) -> Result<()> {
    let parts = members.chunks_mut(members.len().div_ceil(CONNECTIONS));
    let parts = parts.map(async |mut rest| {
        for address in addresses.iter().cycle() {
            let Ok(mut connection) = Connection::to_coordinator(address, &rest[0].group_id).await else {
                sleep(PAUSE).await;
                continue;
            };
            while let Some(member) = rest.first_mut() {
                let response = connection.call(1, member).await.ok();
                let Some(response) = response.filter(|response| !RETRIABLE.contains(&response.error_code)) else {
                    break;
                };
                ensure!(
                    response.error_code == 0,
                    "a heartbeat has error {}",
                    response.error_code
                );
                *member = unchanged(member, response.member_epoch);
                rest = &mut rest[1..];
            }
            if rest.is_empty() {
                break;
            }
            sleep(PAUSE).await;
        }
        Ok(())
    });
    timeout(TIMEOUT, try_join_all(parts)).await?.map(drop)
}
