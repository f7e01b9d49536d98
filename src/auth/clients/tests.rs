//! The window of rates, and the eviction from a full table.

use super::window::{Traffic, TrafficWindow};
use super::*;
use cluster::catalog::Account;
use std::net::Ipv4Addr;
use storage::ids::NamespaceId;

fn request(received: u64) -> Traffic {
    Traffic {
        requests: 1,
        received,
        ..Traffic::default()
    }
}

#[test]
fn a_steady_rate_is_right_after_five_seconds_and_gone_after_thirty() {
    let mut window = TrafficWindow::default();
    window.advance(107_000);
    for second in 108..200 {
        window.add(request(300));
        window.advance(second * 1000);
        assert_eq!(window.rates().unwrap().received == 300, second >= 112, "{second}");
    }
    window.advance(229_000);
    assert_eq!(window.rates(), None);
}

#[test]
fn overlapping_delays_count_once_and_keep_the_client_listed() {
    let mut window = TrafficWindow::default();
    for now_ms in [0, 1000] {
        window.advance(now_ms);
        window.add(Traffic {
            throttled_ms: 50_000,
            ..request(1)
        });
    }
    let delays = [2000, 45_000, 51_000].map(|now_ms| {
        window.advance(now_ms);
        window.rates().map(|rates| rates.throttled_ms)
    });
    assert_eq!(delays, [Some(51_000), Some(6000), None]);
}

#[test]
fn a_sum_keeps_the_delay_of_an_evicted_client() {
    let [mut sum, mut evicted] = [TrafficWindow::default(); 2];
    evicted.add(Traffic {
        throttled_ms: 50_000,
        ..request(1)
    });
    sum.merge(evicted);
    sum.advance(45_000);
    assert_eq!(sum.rates().map(|rates| rates.throttled_ms), Some(5000));
}

#[tokio::test(start_paused = true)]
async fn many_ids_addresses_or_users_do_not_evict_another_tenant() {
    for (users, addresses) in [(1, 1), (1, u32::MAX), (u32::MAX, 1)] {
        let table = ClientTable::new();
        let count = |namespace: u32, user: u32, address: u32, id: &str, bytes: u64| {
            let user = UserId(user.into());
            let key = ClientKey {
                user: Some((user, "user".into())),
                surface: Surface::Kafka,
                address: Some(Ipv4Addr::from(address).into()),
                client_id: Some(id.into()),
            };
            let account = Account {
                namespace: Some(NamespaceId(namespace)),
                user: Some(user),
                ..Account::default()
            };
            table.entry(key, account, 0).state.lock().window.add(request(bytes));
        };
        for number in 0..500 {
            count(1, u32::MAX, 0, &format!("quiet-{number}"), 5);
        }
        for number in 0..10_000 {
            count(2, number % users, number % addresses, &number.to_string(), 500);
        }
        let active = table.active(Instant::now());
        assert!(active.len() <= MAX_CLIENTS);
        assert_eq!(active.iter().filter(|(_, rates)| rates.received == 1).count(), 500);
        if users == 1 {
            let total: u64 = active.iter().map(|(_, rates)| rates.received).sum();
            assert_eq!(total, 1_000_500, "the sums keep the evicted traffic");
        }
    }
}
