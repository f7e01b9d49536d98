//! The queue for password checks, each of which occupies a core for tens of milliseconds. Pure: no clock and no
//! threads.
//!
//! A flood of wrong passwords must not lock out other clients. *Known* clients have authenticated recently, and all
//! others are *strangers*. The next client is chosen as follows:
//! * Known clients get three of four checks. If none is waiting, strangers get all checks.
//! * Among known clients, tenants take turns, and so do the databases of a tenant. Strangers are not grouped by tenant:
//!   they can give any user name, and their waiting time must not reveal whether that user exists.
//! * Within each of these groups, addresses take turns. So a flood from one address delays other addresses by one
//!   check.
//! * If many clients wait at one address, the newest goes first. An honest client at a flooding address then need not
//!   wait behind the whole flood. The newest client is also the most likely to be still connected.

use super::largest::keep_largest_group;
use cluster::catalog::{Account, Tenant};
use std::net::IpAddr;
use std::sync::Arc;

/// If more password checks than this are queued from one address, the newest is served first instead of the oldest.
const LIFO_THRESHOLD: usize = 16;
/// Clients that have authenticated recently get priority for password checks. While they are waiting, other clients get
/// only one in this many checks.
const STRANGER_INTERVAL: u8 = 4;

/// The number of levels at which waiting clients take turns for password checks: by tenant, then by database, then by
/// address.
const LEVELS: usize = 3;

/// A tenant, database or address in the round-robin of password checks. It gets one turn per round, however many of its
/// clients are waiting.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Party {
    Tenant(Tenant),
    Database(Account),
    Address(Option<IpAddr>),
}

/// A client that tries to authenticate, described by its address and the user name that it gave.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct AuthClient {
    /// The client's address. An IPv6 address is cut to its /64 prefix, because one customer usually has that whole
    /// network.
    pub address: Option<IpAddr>,
    pub name: Arc<str>,
    /// The account of the user whose name the client gave.
    account: Account,
}

impl AuthClient {
    pub(super) fn new(address: Option<IpAddr>, name: &str) -> Self {
        let network = |address: IpAddr| match address.to_canonical() {
            IpAddr::V6(v6) => IpAddr::from((u128::from(v6) >> 64 << 64).to_be_bytes()),
            v4 => v4,
        };
        Self {
            address: address.map(network),
            name: name.into(),
            account: Account::default(),
        }
    }

    pub(super) fn charged_to(self, account: Account) -> Self {
        Self {
            account: account.for_transient(),
            ..self
        }
    }
}

/// Whether a client has authenticated before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientClass {
    /// The client is authenticated now, or is remembered to have authenticated with this user name and address.
    Known,
    /// The client is not authenticated, and no earlier success with its user name and address is remembered.
    Stranger,
}

pub(super) struct Queue<T> {
    waiting: Vec<Waiter<T>>,
    max_known: usize,
    max_strangers: usize,
    /// A logical clock, which advances whenever a client is added to the queue or is taken out for its password check.
    clock: u64,
    checks: u8,
}

struct Waiter<T> {
    /// The logical time of the client's arrival, which also identifies the entry.
    ticket: u64,
    class: ClientClass,
    client: AuthClient,
    /// Since when the client's tenant, database and address have each been waiting for a turn, on the queue's logical
    /// clock. Each value starts at the client's arrival, and is reset when that tenant, database or address gets a
    /// password check. At each level, the longest wait is served first.
    since: [u64; LEVELS],
    value: T,
}

impl<T> Waiter<T> {
    fn parties(&self) -> [Party; LEVELS] {
        let account = match self.class {
            ClientClass::Known => self.client.account,
            ClientClass::Stranger => Account::default(),
        };
        [
            Party::Tenant(account.tenant()),
            Party::Database(account),
            Party::Address(self.client.address),
        ]
    }
}

impl<T> Queue<T> {
    /// Creates a queue with a maximum length for each class of clients. Each maximum is raised to at least 1.
    pub(super) fn new(max_known: usize, max_strangers: usize) -> Self {
        Self {
            waiting: Vec::new(),
            max_known: max_known.max(1),
            max_strangers: max_strangers.max(1),
            clock: 0,
            checks: 0,
        }
    }

    /// Adds a client, and returns the id of its entry. If the queue is full, also evicts one client and returns its
    /// value. The evicted client belongs to the tenant, database or address with the most waiting clients. It may be
    /// the client that was just added.
    pub(super) fn push(&mut self, class: ClientClass, client: AuthClient, value: T) -> (u64, Option<T>) {
        self.clock += 1;
        let ticket = self.clock;
        self.waiting.push(Waiter {
            ticket,
            class,
            client,
            since: [ticket; LEVELS],
            value,
        });
        let max = match class {
            ClientClass::Known => self.max_known,
            ClientClass::Stranger => self.max_strangers,
        };
        let dropped = (self.of(class).count() > max).then(|| self.drop_one(class)).flatten();
        (ticket, dropped)
    }

    /// Removes the client to serve next. Tenants, databases and addresses take turns: the one that has waited longest
    /// since its last password check goes first.
    pub(super) fn pop(&mut self) -> Option<T> {
        self.checks = (self.checks + 1) % STRANGER_INTERVAL;
        let (first, second) = match self.checks {
            0 => (ClientClass::Stranger, ClientClass::Known),
            _ => (ClientClass::Known, ClientClass::Stranger),
        };
        let class = if self.of(first).next().is_some() { first } else { second };
        self.clock += 1;
        let mut chosen: Vec<_> = self.waiting.iter_mut().filter(|w| w.class == class).collect();
        for level in 0..LEVELS {
            let party = chosen.iter().min_by_key(|w| w.since[level])?.parties()[level];
            chosen.retain(|w| w.parties()[level] == party);
            for waiter in &mut chosen {
                waiter.since[level] = self.clock;
            }
        }
        let tickets: Vec<_> = chosen.iter().map(|w| w.ticket).collect();
        let next = if tickets.len() > LIFO_THRESHOLD {
            tickets.into_iter().max()
        } else {
            tickets.into_iter().min()
        };
        self.remove(next?)
    }

    pub(super) fn remove(&mut self, ticket: u64) -> Option<T> {
        let at = self.waiting.iter().position(|w| w.ticket == ticket)?;
        Some(self.waiting.swap_remove(at).value)
    }

    /// Reports that `client` has authenticated. Queued password checks with the same user name and address move to the
    /// queue for known clients, which has priority.
    pub(super) fn mark_known(&mut self, client: &AuthClient) {
        let same = self.waiting.iter_mut().filter(|w| w.client == *client);
        same.for_each(|w| w.class = ClientClass::Known);
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    fn of(&self, class: ClientClass) -> impl Iterator<Item = &Waiter<T>> {
        self.waiting.iter().filter(move |w| w.class == class)
    }

    /// Evicts one waiting client of `class` from the busiest source. It narrows the clients down to the tenant with the
    /// most of them, then likewise to one database and one address. It evicts the remaining client that would be served
    /// last.
    fn drop_one(&mut self, class: ClientClass) -> Option<T> {
        let mut chosen: Vec<_> = self.of(class).collect();
        for level in 0..LEVELS {
            keep_largest_group(&mut chosen, |w| w.parties()[level]);
        }
        let tickets = chosen.iter().map(|w| w.ticket);
        let last = if chosen.len() > LIFO_THRESHOLD {
            tickets.min()
        } else {
            tickets.max()
        };
        self.remove(last?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ClientClass::{Known, Stranger};
    use storage::ids::{DatabaseId, NamespaceId};

    fn client(address: u8, name: &str) -> AuthClient {
        AuthClient::new(Some(IpAddr::from([10, 0, 0, address])), name)
    }

    fn flood(queue: &mut Queue<&'static str>, names: usize) {
        for n in 0..names {
            queue.push(Stranger, client(1, &format!("name{n}")), "flood");
        }
    }

    /// The number of clients that are served before the client `whose`.
    fn before(queue: &mut Queue<&'static str>, whose: &str) -> usize {
        let mut served = std::iter::from_fn(|| queue.pop());
        served.position(|value| value == whose).expect("served")
    }

    #[test]
    fn other_addresses_do_not_wait_for_a_flood() {
        let mut queue = Queue::new(1000, 1000);
        flood(&mut queue, 500);
        for _ in 0..100 {
            queue.pop();
        }
        queue.push(Stranger, client(2, "ada"), "ada");
        queue.push(Stranger, client(3, "bob"), "bob");
        assert!(before(&mut queue, "bob") < 4);
    }

    #[test]
    fn the_newest_of_a_crowded_address_goes_first() {
        let mut queue = Queue::new(1000, 1000);
        flood(&mut queue, 500);
        queue.push(Stranger, client(1, "ada"), "ada");
        flood(&mut queue, 3);
        assert_eq!(before(&mut queue, "ada"), 3);
    }

    #[test]
    fn a_few_of_one_address_are_served_in_order() {
        let mut queue = Queue::new(1000, 1000);
        for value in ["first", "second", "third"] {
            queue.push(Stranger, client(1, "ada"), value);
        }
        assert_eq!([queue.pop(), queue.pop()], [Some("first"), Some("second")]);
    }

    #[test]
    fn known_clients_get_three_checks_of_four() {
        let mut queue = Queue::new(1000, 1000);
        flood(&mut queue, 100);
        for _ in 0..100 {
            queue.push(Known, client(1, "ada"), "ada");
        }
        let first: Vec<_> = (0..40).filter_map(|_| queue.pop()).collect();
        assert_eq!(first.iter().filter(|value| **value == "ada").count(), 30);
        let rest = std::iter::from_fn(|| queue.pop()).count();
        assert_eq!(rest, 160, "no check is left unused");
    }

    #[test]
    fn waiting_clients_become_known_when_their_name_authenticates() {
        let mut queue = Queue::new(1000, 1000);
        for _ in 0..3 {
            queue.push(Stranger, client(1, "ada"), "ada");
        }
        flood(&mut queue, 100);
        queue.mark_known(&client(1, "ada"));
        assert_eq!([queue.pop(), queue.pop(), queue.pop()], [Some("ada"); 3]);
    }

    #[test]
    fn a_full_queue_drops_from_the_address_with_the_most_clients() {
        let mut queue = Queue::new(3, 3);
        for value in ["a0", "a1", "a2"] {
            assert_eq!(queue.push(Stranger, client(1, value), value).1, None);
        }
        assert_eq!(queue.push(Stranger, client(2, "ada"), "ada").1, Some("a2"));
        assert_eq!(
            queue.push(Known, client(1, "bob"), "bob").1,
            None,
            "known clients have their own capacity"
        );
        assert_eq!(queue.len(), 4);
    }

    #[test]
    fn a_client_that_leaves_takes_no_other_along() {
        let mut queue = Queue::new(100, 100);
        let (first, _) = queue.push(Stranger, client(1, "ada"), "first");
        queue.push(Stranger, client(1, "ada"), "second");
        assert_eq!(queue.remove(first), Some("first"));
        assert_eq!(queue.remove(first), None);
        assert_eq!((queue.pop(), queue.pop()), (Some("second"), None));
    }

    #[test]
    fn ipv6_clients_count_by_their_network() {
        let of = |text: &str| AuthClient::new(Some(text.parse().unwrap()), "ada");
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
        assert_ne!(of("10.0.0.2"), of("10.0.0.1"));
    }

    fn of_team(address: u8, namespace: u32, database: u32) -> AuthClient {
        client(address, "app").charged_to(Account {
            namespace: Some(NamespaceId(namespace)),
            database: Some(DatabaseId(database)),
            ..Account::default()
        })
    }

    #[test]
    fn a_team_with_many_addresses_takes_neither_the_turns_nor_the_places_of_others() {
        let mut queue = Queue::new(100, 100);
        for address in 0..100 {
            queue.push(Known, of_team(address, 1, 1), "flood");
        }
        assert_eq!(queue.push(Known, of_team(0, 1, 2), "neighbour").1, Some("flood"));
        assert_eq!(queue.push(Known, of_team(0, 2, 3), "other").1, Some("flood"));
        assert_eq!([(); 3].map(|()| queue.pop().unwrap()), ["flood", "other", "neighbour"]);
    }

    #[test]
    fn the_turn_of_a_stranger_does_not_show_whether_its_user_exists() {
        let mut queue = Queue::new(100, 100);
        flood(&mut queue, 5);
        queue.push(Stranger, of_team(1, 1, 1), "app");
        assert_eq!(before(&mut queue, "app"), 5);
    }
}
