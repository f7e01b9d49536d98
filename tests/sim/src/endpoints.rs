//! How operators and the workers of queues reach nodes: they call the modules below the ports.

use crate::history::History;
use crate::node::{Node, ProcessPhase};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

/// Longest time that a client waits for a response.
const TIMEOUT: Duration = Duration::from_secs(8);

/// A node's life, as clients reach it.
#[derive(Clone)]
pub struct Life {
    pub runtime: Handle,
    /// Once it is open.
    pub node: Arc<OnceLock<Node>>,
}

/// The nodes that clients can call. Clones share their state.
#[derive(Clone)]
pub struct Endpoints {
    lives: Arc<Mutex<Vec<Option<Life>>>>,
    random: Arc<Mutex<StdRng>>,
    pub history: History,
}

/// Why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gone {
    /// No node listened: surely not done.
    Closed,
    /// It may have been done, or be done later.
    Unknown,
}

impl Endpoints {
    pub fn new(seed: u64, nodes: usize, history: History) -> Self {
        Self {
            lives: Arc::new(Mutex::new(vec![None; nodes])),
            random: Arc::new(Mutex::new(StdRng::seed_from_u64(seed))),
            history,
        }
    }

    pub fn set(&self, node: usize, life: Option<Life>) {
        // Clients do not know the spare machine.
        if let Some(known) = self.lives.lock().get_mut(node) {
            *known = life;
        }
    }

    pub fn count(&self) -> usize {
        self.lives.lock().len()
    }

    /// The nodes that are open, for a check that must know their state.
    pub fn open(&self) -> Vec<Life> {
        let lives = self.lives.lock();
        lives
            .iter()
            .flatten()
            .filter(|life| life.node.get().is_some())
            .cloned()
            .collect()
    }

    /// A number for clients, below `below`.
    pub fn any(&self, below: u64) -> u64 {
        self.random.lock().random_range(0..below)
    }

    /// One of these.
    pub fn pick<T: Clone>(&self, of: &[T]) -> T {
        of[self.any(of.len() as u64) as usize].clone()
    }

    /// Some node.
    pub fn some(&self) -> usize {
        self.any(self.count() as u64) as usize
    }

    /// Waits a little; at most so many milliseconds.
    pub async fn pause(&self, most: u64) {
        sleep(Duration::from_millis(1 + self.any(most.max(1)))).await;
    }

    /// Has a node do something, in its own runtime.
    pub async fn ask<T, F, W>(&self, node: usize, work: W) -> Result<T, Gone>
    where
        W: FnOnce(Life) -> F + Send + 'static,
        F: Future<Output = T> + Send + 'static,
        T: Send + 'static,
    {
        // The process of a dropped member ends, so no client waits for it.
        self.ask_if(node, |open| open.stop_reason.get().is_none(), work).await
    }

    /// Requests `/ready`, to which a stopping node responds for as long as its ports are open.
    pub async fn is_ready(&self, node: usize) -> Result<bool, Gone> {
        let listens = |open: &Node| open.stop_reason.get().is_none() || open.phase() == ProcessPhase::HandingOver;
        self.ask_if(node, listens, |life: Life| async move { life.node().is_ready() })
            .await
    }

    async fn ask_if<T, F, W>(&self, node: usize, listens: fn(&Node) -> bool, work: W) -> Result<T, Gone>
    where
        W: FnOnce(Life) -> F + Send + 'static,
        F: Future<Output = T> + Send + 'static,
        T: Send + 'static,
    {
        self.pause(3).await;
        let life = self.lives.lock()[node].clone();
        let serves = |life: &Life| life.node.get().is_some_and(listens);
        let life = life.filter(serves).ok_or(Gone::Closed)?;
        let runtime = life.runtime.clone();
        let response = runtime.spawn(async move { work(life).await });
        match timeout(TIMEOUT, response).await {
            Ok(Ok(response)) => {
                self.pause(3).await;
                Ok(response)
            }
            // The node goes on with the work.
            Ok(Err(_)) | Err(_) => Err(Gone::Unknown),
        }
    }
}

impl Life {
    /// The node, which is open.
    pub fn node(&self) -> &Node {
        self.node.get().expect("only an open node gets calls")
    }
}
