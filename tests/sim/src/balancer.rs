//! A load balancer with the health checks of the shipped `haproxy.cfg`.

use crate::endpoints::Endpoints;
use crate::net::{Socket, Sockets};
use crate::node::id_of;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const CONFIG: &str = include_str!("../../../deploy/haproxy/haproxy.cfg");

/// Clones are the same balancer.
#[derive(Clone)]
pub struct Balancer {
    endpoints: Endpoints,
    sockets: Sockets,
    down: Arc<Mutex<BTreeSet<usize>>>,
}

impl Balancer {
    pub fn new(endpoints: Endpoints, sockets: Sockets) -> Self {
        Self {
            endpoints,
            sockets,
            down: Arc::default(),
        }
    }

    /// Connects to a member that is up, or to any member if none is.
    pub async fn connect(&self) -> Option<Socket> {
        let all = 0..self.endpoints.count();
        let up: Vec<usize> = all.filter(|node| !self.down.lock().contains(node)).collect();
        let node = if up.is_empty() {
            self.endpoints.some()
        } else {
            self.endpoints.pick(&up)
        };
        let is_balanced = true;
        self.sockets.connect(id_of(node), is_balanced).await
    }

    /// Checks a member for ever. One that is not ready gets no new connections. One that is down loses the open ones.
    pub async fn watch(self, node: usize) {
        let [interval, fast_interval, limit] = [" inter ", " fastinter ", "timeout check "].map(time);
        let fall: u32 = setting(" fall ").parse().expect("a number");
        let drains = setting(" error-status ") == "L7OKC";
        let mut failures = 0;
        loop {
            match timeout(limit, self.is_ready(node)).await {
                Ok(Some(true)) => {
                    failures = 0;
                    self.down.lock().remove(&node);
                }
                Ok(Some(false)) if drains => {
                    failures = 0;
                    self.down.lock().insert(node);
                }
                _ => failures += 1,
            }
            if failures == fall {
                self.endpoints
                    .history
                    .note(format_args!("balancer: node {node} is down"));
                self.down.lock().insert(node);
                self.sockets.close_balanced(id_of(node));
            }
            sleep(if (1..fall).contains(&failures) {
                fast_interval
            } else {
                interval
            })
            .await;
        }
    }

    /// `None` if the member does not run.
    async fn is_ready(&self, node: usize) -> Option<bool> {
        if self.sockets.is_silent(id_of(node)) {
            return std::future::pending().await;
        }
        self.endpoints.is_ready(node).await.ok()
    }
}

fn setting(name: &str) -> &'static str {
    let mut lines = CONFIG.lines().filter(|line| !line.trim_start().starts_with('#'));
    let value = lines.find_map(|line| line.split_once(name)?.1.split_whitespace().next());
    value.expect("a setting of haproxy.cfg")
}

fn time(name: &str) -> Duration {
    let value = setting(name);
    let unit = if value.ends_with("ms") { 1 } else { 1_000 };
    Duration::from_millis(unit * value.trim_end_matches(['m', 's']).parse::<u64>().expect("a time"))
}
