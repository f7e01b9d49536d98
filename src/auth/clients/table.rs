//! The bounded table of a member's clients.
//!
//! Clients choose their ids, so one client can fill the table. A full table keeps its busiest rows, and an equal number
//! of rows for each namespace, database, user and address. The traffic of the evicted rows is summed by user and
//! address, so a client can't hide behind changing ids either.

use super::window::{ClientRates, TrafficWindow};
use crate::Surface;
use cluster::catalog::Account;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use storage::ids::UserId;
use tokio::time::Instant;

/// The maximum number of rows in a member's table of clients.
pub const MAX_CLIENTS: usize = 4096;
/// How many rows an eviction keeps. It evicts many rows at once, so that it is rare.
const KEPT: usize = MAX_CLIENTS / 2;
/// How many of the kept rows are chosen only by their load.
const KEPT_BUSIEST: usize = KEPT / 4;
/// How many sums an eviction may add for single addresses. It may add as many again for whole users.
const NEW_SUMS: usize = MAX_CLIENTS / 8;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientKey {
    pub user: Option<(UserId, Arc<str>)>,
    pub surface: Surface,
    pub address: Option<IpAddr>,
    /// Empty if the client has no id, and `None` in a sum of evicted rows.
    pub client_id: Option<Arc<str>>,
}

pub(super) struct ClientEntry {
    pub key: ClientKey,
    account: Account,
    /// Never lock the table while holding this lock.
    pub state: Mutex<EntryState>,
}

#[derive(Default)]
pub(super) struct EntryState {
    pub window: TrafficWindow,
    pub library: String,
    pub last_error: String,
    /// Whether the entry has left the table. A connection that still holds it must get a new one.
    pub is_evicted: bool,
}

impl ClientEntry {
    fn rates(&self, now_ms: u64) -> Option<ClientRates> {
        let mut state = self.state.lock();
        state.window.advance(now_ms);
        state.window.rates()
    }
}

type Entries = BTreeMap<ClientKey, Arc<ClientEntry>>;

pub(crate) struct ClientTable {
    created: Instant,
    entries: Mutex<Entries>,
}

impl ClientTable {
    pub(crate) fn new() -> Self {
        Self {
            created: Instant::now(),
            entries: Mutex::default(),
        }
    }

    /// Converts a time to the clock of the table's windows.
    pub(super) fn millis(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.created).as_millis() as u64
    }

    /// Finds or adds the entry of a client.
    pub(super) fn entry(&self, key: ClientKey, account: Account, now_ms: u64) -> Arc<ClientEntry> {
        let mut entries = self.entries.lock();
        if entries.len() >= MAX_CLIENTS && !entries.contains_key(&key) {
            evict(&mut entries, now_ms);
        }
        find_or_add(&mut entries, key, account).clone()
    }

    /// The clients that are not idle.
    pub(super) fn active(&self, now: Instant) -> Vec<(Arc<ClientEntry>, ClientRates)> {
        let now_ms = self.millis(now);
        let entries: Vec<_> = self.entries.lock().values().cloned().collect();
        let with_rates = |entry: Arc<ClientEntry>| entry.rates(now_ms).map(|rates| (entry, rates));
        entries.into_iter().filter_map(with_rates).collect()
    }
}

fn find_or_add(entries: &mut Entries, key: ClientKey, account: Account) -> &Arc<ClientEntry> {
    entries.entry(key).or_insert_with_key(|key| {
        Arc::new(ClientEntry {
            key: key.clone(),
            account,
            state: Mutex::default(),
        })
    })
}

fn evict(entries: &mut Entries, now_ms: u64) {
    let with_load = |entry: Arc<ClientEntry>| (entry.rates(now_ms).map(|rates| rates.load()), entry);
    let mut loads: Vec<_> = std::mem::take(entries).into_values().map(with_load).collect();
    loads.sort_by_key(|(load, _)| Reverse(*load));
    let active = loads.partition_point(|(load, _)| load.is_some());
    let mut ordered: Vec<_> = loads.into_iter().map(|(_, entry)| entry).collect();

    let shared = &mut ordered[KEPT_BUSIEST.min(active)..active];
    interleave(shared, |entry| (entry.account, entry.key.address));
    interleave(shared, |entry| entry.account);
    interleave(shared, |entry| entry.account.for_transient());
    interleave(shared, |entry| entry.account.tenant());

    let evicted = ordered.split_off(KEPT.min(active));
    *entries = ordered.into_iter().map(|entry| (entry.key.clone(), entry)).collect();
    for entry in evicted {
        add_to_sum(entries, &entry);
    }
}

/// Puts the first entry of every group first, then the second of every group, and so on.
fn interleave<G: Ord>(entries: &mut [Arc<ClientEntry>], group: impl Fn(&ClientEntry) -> G) {
    let mut counts = BTreeMap::<G, usize>::new();
    let mut ranked = Vec::with_capacity(entries.len());
    for entry in entries.iter() {
        let count = counts.entry(group(entry)).or_default();
        *count += 1;
        ranked.push((*count, entry.clone()));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    for (slot, (_, entry)) in entries.iter_mut().zip(ranked) {
        *slot = entry;
    }
}

/// Moves the traffic of an evicted entry to the sum for its address, or else for its user, if there is room for one.
fn add_to_sum(entries: &mut Entries, entry: &ClientEntry) {
    let marker = EntryState {
        is_evicted: true,
        ..EntryState::default()
    };
    let evicted = std::mem::replace(&mut *entry.state.lock(), marker);
    let Some(rates) = evicted.window.rates() else { return };
    for (address, capacity) in [(entry.key.address, KEPT + NEW_SUMS), (None, KEPT + 2 * NEW_SUMS)] {
        let key = ClientKey {
            address,
            client_id: None,
            ..entry.key.clone()
        };
        if entries.len() < capacity || entries.contains_key(&key) {
            let mut sum = find_or_add(entries, key, entry.account).state.lock();
            sum.window.merge(evicted.window);
            if rates.errors > 0 {
                sum.last_error = evicted.last_error;
            }
            return;
        }
    }
}
