//! INFO FOR HISTORY: the members' traffic in the last quarter of an hour, with which the console's charts begin.
//!
//! Each member samples the totals that all members report to it anyway. The samples are only in its memory, about
//! 10 kB for each member of the store.

use super::Engine;
use super::members::traffic_of;
use crate::value::Value;
use cluster::catalog::Member;
use parking_lot::Mutex;
use proto::MemberLoad;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(5);
/// Enough for a quarter of an hour.
pub(super) const SAMPLES: usize = 181;

/// A member's totals since its start.
#[derive(Clone, Copy)]
pub(super) struct Traffic {
    pub(super) received_bytes: u64,
    pub(super) sent_bytes: u64,
    pub(super) appended_records: u64,
    pub(super) appends: u64,
    pub(super) append_micros: u64,
    pub(super) uptime_ms: u64,
}

impl From<&MemberLoad> for Traffic {
    fn from(load: &MemberLoad) -> Self {
        Self {
            received_bytes: load.received_bytes,
            sent_bytes: load.sent_bytes,
            appended_records: load.appended_records,
            appends: load.appends,
            append_micros: load.append_micros,
            uptime_ms: load.uptime_ms,
        }
    }
}

struct Sample {
    at: Instant,
    /// Silent members are left out.
    members: Vec<(Arc<Member>, Traffic)>,
}

/// The latest samples, oldest first.
#[derive(Default)]
pub(super) struct TrafficHistory(Mutex<VecDeque<Sample>>);

impl TrafficHistory {
    pub(super) fn info(&self) -> Value {
        let describe = |(member, traffic): &(Arc<Member>, Traffic)| {
            Value::object([
                ("load", Value::object(traffic_of(*traffic))),
                ("name", member.name.as_deref().into()),
                ("node", member.node.map(|node| node.to_string()).into()),
            ])
        };
        let samples = self.0.lock();
        let rows = samples.iter().map(|sample| {
            let age = Duration::from_millis(sample.at.elapsed().as_millis() as u64);
            Value::object([
                ("age", Value::Duration(age)),
                ("members", Value::Array(sample.members.iter().map(describe).collect())),
            ])
        });
        Value::Array(rows.collect())
    }
}

impl Engine {
    /// Takes the samples for INFO FOR HISTORY. Never returns.
    pub async fn record_history(self: Arc<Self>) {
        loop {
            let observed = self.members.observed_members(&self.broker.catalog().view());
            let members = observed
                .into_iter()
                .filter_map(|observed| Some((observed.member, Traffic::from(&observed.load?))));
            let sample = Sample {
                at: Instant::now(),
                members: members.collect(),
            };
            {
                let mut samples = self.history.0.lock();
                if samples.len() == SAMPLES {
                    samples.pop_front();
                }
                samples.push_back(sample);
            }
            sleep(INTERVAL).await;
        }
    }
}
