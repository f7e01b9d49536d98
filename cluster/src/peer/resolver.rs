//! Resolves the host names of peers, so that a name server that hangs does not separate the members.
//!
//! Each new connection starts a lookup, because a restarted member may have a new IP address. If the lookup is slow or
//! fails, a connection to a member uses the last known addresses. An outdated address does no harm, because TLS checks
//! the host name, and each call names its node.
//!
//! A lookup can't be cancelled. So connections to one name share a lookup, which has its own thread. On the runtime's
//! blocking pool, abandoned lookups would take the threads that reads need, and delay the end of the process.
//!
//! A single lookup may hang for half a minute while later ones succeed, for example if it began before the member's
//! container existed. A slow lookup is therefore repeated, and the first result counts.

use futures::FutureExt;
use futures::future::BoxFuture;
use hyper_util::client::legacy::connect::dns::Name;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use storage::threads;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::codegen::Service;

/// How long a lookup may run before connections use the last known addresses.
const SLOW_LOOKUP: Duration = Duration::from_millis(50);
/// How long a lookup may run before another one starts beside it.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// The maximum number of running lookups of one name.
const MAX_LOOKUPS: usize = 16;
/// With this many names, those without a running lookup are forgotten. A store has far fewer members.
const MAX_NAMES: usize = 1024;

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Cheap to clone; all clones share their lookups.
#[derive(Clone)]
pub(super) struct Resolver {
    hosts: Arc<Mutex<HashMap<String, watch::Sender<HostState>>>>,
    look_up: Arc<LookUp>,
    uses_last_known: bool,
}

#[derive(Default)]
struct HostState {
    /// The result of the last successful lookup, with port 0.
    addresses: Vec<SocketAddr>,
    /// Set if the last lookup has failed.
    error: Option<String>,
    /// The number of running lookups.
    running: usize,
    /// When the latest lookup started. `None` if a result has arrived since then.
    running_since: Option<Instant>,
    /// The number of results so far. A lookup is outdated if another one has delivered a result while it ran.
    results: u64,
}

impl Default for Resolver {
    fn default() -> Self {
        Self {
            hosts: Arc::default(),
            look_up: Arc::new(|host: &str| Ok((host, 0).to_socket_addrs()?.collect())),
            uses_last_known: false,
        }
    }
}

impl Resolver {
    /// A resolver that falls back on the last known addresses. Do not use it to learn which process has an address now.
    pub fn or_last_known(&self) -> Self {
        Self {
            uses_last_known: true,
            ..self.clone()
        }
    }

    /// Resolves `host:port`.
    pub async fn socket_addresses(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(numeric) = address.parse() {
            return Ok(vec![numeric]);
        }
        let (host, port) = address.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
        let port = port.parse::<u16>().map_err(io::Error::other)?;
        let mut addresses = self.resolve(host).await?;
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    /// Without a fallback, only the timeout of the system's resolver ends the wait.
    async fn resolve(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let (mut state, started) = self.join_lookup(host);
        let has_fallback = self.uses_last_known && !state.borrow().addresses.is_empty();
        if has_fallback {
            let _ = timeout_at(started + SLOW_LOOKUP, state.changed()).await;
        } else {
            while timeout(REPEAT_AFTER, state.changed()).await.is_err() {
                self.join_lookup(host);
            }
        }
        let state = state.borrow();
        match &state.error {
            Some(error) if !has_fallback => Err(io::Error::other(error.clone())),
            _ => Ok(state.addresses.clone()),
        }
    }

    /// Starts a lookup, unless a recent one is running. Returns a state that changes with the next result, and the
    /// start time of the latest lookup.
    fn join_lookup(&self, host: &str) -> (watch::Receiver<HostState>, Instant) {
        let mut hosts = self.hosts.lock();
        if hosts.len() >= MAX_NAMES {
            hosts.retain(|_, state| state.borrow().running > 0);
        }
        let state = hosts.entry(host.to_owned()).or_default().clone();
        let mut receiver = state.subscribe();
        let HostState {
            running,
            running_since,
            results,
            ..
        } = *receiver.borrow_and_update();
        let started = Instant::now();
        if running >= MAX_LOOKUPS || running_since.is_some_and(|since| since.elapsed() < REPEAT_AFTER) {
            return (receiver, running_since.unwrap_or(started));
        }
        state.send_if_modified(|state| {
            state.running += 1;
            state.running_since = Some(started);
            false
        });
        drop(hosts);
        let look_up = self.look_up.clone();
        let host = host.to_owned();
        let result = state.clone();
        if let Err(error) = threads::spawn("name-lookup", move || finish(&result, results, look_up(&host))) {
            finish(&state, results, Err(error));
        }
        (receiver, started)
    }
}

fn finish(state: &watch::Sender<HostState>, results_at_start: u64, found: io::Result<Vec<SocketAddr>>) {
    state.send_if_modified(|state| {
        state.running -= 1;
        if state.results != results_at_start {
            return false;
        }
        state.results += 1;
        state.running_since = None;
        state.error = found.as_ref().err().map(ToString::to_string);
        if let Ok(addresses) = found {
            state.addresses = addresses;
        }
        true
    });
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = self.clone();
        async move { resolver.resolve(name.as_str()).await.map(Vec::into_iter) }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_known_address_is_used_while_the_name_server_hangs_or_fails() {
        let (name_server, responses) = std::sync::mpsc::channel::<io::Result<Vec<SocketAddr>>>();
        let responses = Mutex::new(responses);
        let current = Resolver {
            look_up: Arc::new(move |_: &str| responses.lock().recv().map_err(io::Error::other)?),
            ..Resolver::default()
        };
        let lenient = current.or_last_known();
        let [old, new] = [1, 2].map(|host| vec![SocketAddr::from(([10, 0, 0, host], 0))]);
        name_server.send(Ok(old.clone())).unwrap();
        assert_eq!(lenient.resolve("two").await.unwrap(), old);
        for _ in 0..10 {
            assert_eq!(lenient.resolve("two").await.unwrap(), old);
        }
        // All these calls share one lookup, so one response is enough.
        let (found, ()) = futures::join!(current.resolve("two"), async {
            name_server.send(Ok(new.clone())).unwrap()
        });
        assert_eq!(found.unwrap(), new);
        drop(name_server);
        assert!(current.resolve("two").await.is_err());
        assert_eq!(lenient.resolve("two").await.unwrap(), new);
    }
}
