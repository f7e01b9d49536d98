use super::*;
use cluster::catalog::Account;
use std::time::Duration;
use storage::ids::{DatabaseId, NamespaceId};

fn registry(connections: usize, per_address: usize, unauthenticated: usize) -> Arc<ConnectionRegistry> {
    Arc::new(ConnectionRegistry::new(PortLimits {
        connections,
        per_address,
        unauthenticated,
        idle: Duration::from_secs(10),
        ..PortLimits::default()
    }))
}

fn count_closed(registry: &ConnectionRegistry, reason: &'static str) -> u64 {
    let closed = &registry.metrics.connections_closed;
    closed.get_or_create(&[("reason", reason)]).get()
}

fn enter(registry: &Arc<ConnectionRegistry>, address: &str, admitted: bool) -> Result<Entered, CloseReason> {
    let activity = Arc::new(ConnectionActivity::new(admitted));
    let close = CancellationToken::new();
    let slot = registry.enter(address.parse().unwrap(), activity.clone(), close.clone())?;
    Ok(Entered { slot, activity, close })
}

struct Entered {
    slot: ConnectionSlot,
    activity: Arc<ConnectionActivity>,
    close: CancellationToken,
}

#[tokio::test]
async fn a_flood_evicts_its_own_connections_but_none_with_a_guard() {
    let registry = Arc::new(ConnectionRegistry::new(PortLimits {
        connections: 4,
        evicts: true,
        ..PortLimits::default()
    }));
    let enter = |host: u8| enter(&registry, &format!("10.0.0.{host}"), true);
    let open = [1, 2, 2, 2].map(|host| enter(host).unwrap());
    let _guard = open[1].activity.prevent_eviction();
    let new = enter(3).unwrap();
    let closed = open.each_ref().map(|one| one.close.is_cancelled());
    assert_eq!(closed, [false, false, true, false]);
    assert!(open[2].activity.prevent_eviction().is_none());
    let _guards = [&open[0], &open[3], &new].map(|one| one.activity.prevent_eviction());
    assert_eq!(enter(4).err(), Some(CloseReason::Connections));
}

#[tokio::test]
async fn limits_in_all_and_per_address() {
    let registry = registry(3, 2, 1);
    let enter = |address: &str| enter(&registry, address, true);
    let first = enter("10.0.0.1").unwrap();
    let second = enter("10.0.0.1").unwrap();
    assert_eq!(enter("10.0.0.1").err(), Some(CloseReason::Address));
    let third = enter("10.0.0.2").unwrap();
    assert_eq!(enter("10.0.0.3").err(), Some(CloseReason::Connections));
    drop(first);
    assert_eq!(registry.metrics().connections.get(), 2);
    let again = enter("10.0.0.1").unwrap();
    assert_eq!(
        ["connections", "address"].map(|reason| count_closed(&registry, reason)),
        [1, 1]
    );
    drop((second, third, again));
    assert!(
        registry.open.lock().by_address.is_empty(),
        "closed connections leave no entry behind"
    );
}

#[tokio::test(start_paused = true)]
async fn only_stalled_handshakes_above_the_limit_are_evicted() {
    let registry = registry(9, 9, 3);
    let open = [(); 6].map(|()| enter(&registry, "10.0.0.1", false).unwrap());
    let closed = || {
        registry.reap();
        open.each_ref().map(|one| one.close.is_cancelled())
    };
    assert_eq!(closed(), [false; 6]);
    let [authenticated, waiting, progressing, trickling, ..] = &open;
    authenticated.activity.admit();
    waiting.activity.request_arrived();
    tokio::time::advance(Duration::from_secs(4)).await;
    progressing.activity.stream_opened();
    trickling.activity.frame_progress();
    for _ in 0..2 {
        assert_eq!(closed(), [false, false, false, true, true, false]);
    }
    assert_eq!(count_closed(&registry, "unauthenticated"), 2);
}

#[tokio::test]
async fn unauthenticated_connections_cannot_keep_a_client_out_of_a_full_port() {
    let registry = registry(3, 3, 1);
    let open = [(); 3].map(|()| enter(&registry, "10.0.0.1", false).unwrap());
    open[0].activity.admit();
    let _new = enter(&registry, "10.0.0.1", false).unwrap();
    assert_eq!(
        open.each_ref().map(|one| one.close.is_cancelled()),
        [false, true, false]
    );
}

#[tokio::test(start_paused = true)]
async fn the_largest_incomplete_frames_are_closed_first() {
    let registry = registry(99, 99, 99);
    let connections: Vec<_> = (0..8usize)
        .map(|n| {
            let entered = enter(&registry, "10.0.0.1", true).unwrap();
            entered.activity.set_frame_length(n * 1000);
            entered
        })
        .collect();
    let closed = || -> Vec<usize> {
        let closed = connections.iter().enumerate().filter(|(_, c)| c.close.is_cancelled());
        closed.map(|(n, _)| n).collect()
    };
    registry.close_largest_frames();
    assert_eq!(closed(), [0usize; 0], "they have just begun");
    tokio::time::advance(GRACE_PERIOD + Duration::from_millis(10)).await;
    connections[7].activity.set_frame_length(0);
    registry.close_largest_frames();
    assert_eq!(closed(), [5, 6]);
    registry.close_largest_frames();
    assert_eq!(closed(), [4, 5, 6]);
    assert_eq!(count_closed(&registry, "half_frame"), 3);
}

/// Regression: a request that waited for memory was closed instead of the stalled request that held the memory.
#[tokio::test(start_paused = true)]
async fn a_silent_client_is_closed_before_one_that_waits_for_memory() {
    let registry = registry(99, 99, 99);
    let [waits, silent] = [2000, 1000].map(|bytes| {
        let entered = enter(&registry, "10.0.0.1", true).unwrap();
        entered.activity.set_frame_length(bytes);
        entered
    });
    silent.activity.frame_progress();
    tokio::time::advance(2 * GRACE_PERIOD).await;
    registry.close_largest_frames();
    assert!(silent.close.is_cancelled() && !waits.close.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn idle_connections_are_closed_and_counted_once() {
    let registry = registry(3, 3, 3);
    let Entered { slot, activity, close } = enter(&registry, "10.0.0.1", true).unwrap();
    registry.reap();
    assert!(!close.is_cancelled());
    tokio::time::advance(Duration::from_secs(11)).await;
    registry.reap();
    registry.reap();
    assert!(close.is_cancelled());
    assert_eq!(count_closed(&registry, "idle"), 1);
    activity.received(5);
    activity.sent(6);
    drop(slot);
    let metrics = registry.metrics();
    assert_eq!(
        (metrics.received_bytes.get(), metrics.sent_bytes.get()),
        (5, 6),
        "they outlive the connection"
    );
}

#[tokio::test(start_paused = true)]
async fn only_the_largest_database_of_a_namespace_makes_way() {
    let registry = registry(600, 600, 1);
    let authenticate = |namespace, database| {
        let account = Account {
            namespace: Some(NamespaceId(namespace)),
            database: Some(DatabaseId(database)),
            ..Account::default()
        };
        let entered = enter(&registry, "10.0.0.1", true).ok()?;
        entered.activity.share.charge_to(account).ok().map(|()| entered)
    };
    let neighbour = authenticate(1, 1).unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    let leaked: Vec<_> = std::iter::from_fn(|| authenticate(1, 2)).collect();
    let strangers: Vec<_> = std::iter::from_fn(|| authenticate(2, 3)).collect();
    registry.reap();
    assert!(leaked.iter().any(|one| one.close.is_cancelled()));
    assert!(!strangers.iter().chain([&neighbour]).any(|one| one.close.is_cancelled()));
}
