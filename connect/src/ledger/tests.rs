use super::*;
use proptest::prelude::*;

/// Takes a record whose key is its offset modulo `keys`.
fn take(ledger: &mut Ledger, offset: i64, keys: i64) -> bool {
    ledger.take(offset, Some(&(offset % keys).to_be_bytes()), 0).is_some()
}

fn taken(offsets: impl IntoIterator<Item = i64>, keys: i64) -> Ledger {
    let mut ledger = Ledger::new(0, Order::Key);
    assert!(offsets.into_iter().all(|offset| take(&mut ledger, offset, keys)));
    ledger
}

fn restarted(ledger: &Ledger) -> Ledger {
    let metadata = ledger.metadata();
    assert!(metadata.len() <= MAX_METADATA_BYTES, "{}", metadata.len());
    Ledger::restore(ledger.frontier(), ledger.order, &metadata).unwrap()
}

#[test]
fn the_lowest_unfinished_offset_is_committed() {
    let mut ledger = taken([10, 11, 15, 16], 100);
    ledger.finish(11);
    ledger.finish(16);
    assert_eq!(ledger.frontier(), 10);
    ledger.finish(10);
    assert_eq!(ledger.frontier(), 15);
    ledger.finish(15);
    assert_eq!((ledger.frontier(), ledger.metadata().as_str()), (17, ""));
}

#[test]
fn a_stuck_key_takes_a_few_bytes_however_many_records_it_has() {
    let mut ledger = taken(0..100_000, 10);
    (0..100_000).filter(|o| o % 10 != 0).for_each(|o| ledger.finish(o));
    assert_eq!(ledger.fail(0), 1);
    assert!(ledger.keys() == 1 && ledger.metadata().len() < 30);

    let mut next = restarted(&ledger);
    assert!((0..100_000).all(|offset| take(&mut next, offset, 10) == (offset % 10 == 0)));
    assert!(take(&mut next, 100_001, 10));
    assert_eq!(next.fail(0), 2);
}

#[test]
fn a_log_that_is_read_again_is_read_from_the_lowest_unfinished_record() {
    let mut ledger = taken(500..1_000, 1_000);
    (501..1_000).for_each(|o| ledger.finish(o));
    assert_eq!(ledger.rewound(1_000), None);
    assert_eq!(ledger.rewound(990), Some(500), "500 was not accepted");
    assert_eq!(ledger.rewound(0), Some(0));
}

#[test]
fn a_record_that_the_client_repeats_is_no_truncation() {
    let mut ledger = Ledger::new(7, Order::Key);
    assert!(!ledger.repeats(7, 1_000, 20));
    assert!(ledger.repeats(7, 1_000, 20));
    assert!(!ledger.repeats(7, 1_001, 20), "another record has taken its offset");
    assert!(
        !ledger.restarted_at(7).repeats(7, 1_001, 20),
        "it is read again on purpose"
    );
}

#[test]
fn metadata_of_another_offset_order_or_program_is_void() {
    let metadata = taken(0..3, 3).metadata();
    let error = |offset, order, text: &str| Ledger::restore(offset, order, text).err();
    let damaged = Some(MetadataError::Damaged);
    assert_eq!(error(0, Order::Key, &metadata), None);
    assert_eq!(error(1, Order::Key, &metadata), damaged);
    assert_eq!(error(0, Order::None, &metadata), damaged);
    assert_eq!(error(0, Order::Key, &metadata[..metadata.len() - 1]), damaged);
    assert_eq!(error(0, Order::Key, "made by hand"), Some(MetadataError::Foreign));
}

#[test]
fn a_commit_is_void_in_a_recreated_topic_but_valid_in_a_mirror() {
    // The larger ledger fills the metadata.
    for count in [0, 2_000] {
        let mut ledger = taken(0..count, i64::MAX);
        assert!(ledger.bind(TopicTag::new("east", 1)));
        assert!(restarted(&ledger).bind(TopicTag::new("east", 1)));
        assert!(!restarted(&ledger).bind(TopicTag::new("east", 2)));
        assert!(restarted(&ledger).bind(TopicTag::new("west", 2)));
    }
}

/// If the hash function changed, the records that a stored commit marks as unfinished would be skipped.
#[test]
fn the_hash_of_a_key_never_changes() {
    let key = Ledger::new(0, Order::Key).take(0, Some(b"123456789"), 0);
    assert_eq!(key, Some(OrderingKey::Key(0xe306_9283)));
}

#[test]
fn a_full_ledger_fits_a_commit() {
    let mut ledger = taken((0..MAX_KEYS as i64).map(|n| n * 10_000), i64::MAX);
    assert_eq!(ledger.keys(), MAX_KEYS);
    assert_eq!(restarted(&ledger).inherited_end, ledger.next());
    ledger.finish(0);
    assert_eq!(ledger.keys(), MAX_KEYS - 1);
}

#[test]
fn keys_that_do_not_fit_a_commit_are_not_skipped() {
    let offsets = || (0..2_000).map(|n| n * 4_000_000_000);
    let mut next = restarted(&taken(offsets(), i64::MAX));
    assert!(offsets().all(|offset| take(&mut next, offset, i64::MAX)));
}

#[derive(Debug, Clone)]
enum Step {
    Read,
    Finish(usize),
    Fail(usize),
    /// Compaction or retention removes a record that this owner has not read.
    Delete(usize),
    /// The consumer passes the offsets before the next record.
    Advance,
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        12 => Just(Step::Read),
        6 => any::<usize>().prop_map(Step::Finish),
        2 => any::<usize>().prop_map(Step::Fail),
        1 => (0..4_usize).prop_map(Step::Delete),
        2 => Just(Step::Advance),
        2 => Just(Step::Restart),
    ];
    prop::collection::vec(step, 0..300)
}

proptest! {
    /// Compares the ledger with a model that remembers every record. A restart may happen before the ledger has caught
    /// up from the previous restart.
    #[test]
    fn nothing_unfinished_is_skipped_and_nothing_finished_repeats(
        order in prop::sample::select(&[Order::Key, Order::Key, Order::KeyOnly, Order::Partition, Order::None][..]),
        mut log in prop::collection::btree_map(0..150_i64, prop::option::weighted(0.8, "[a-e]"), 0..100),
        steps in steps(),
    ) {
        let mut finished = BTreeSet::new();
        let mut attempts = HashMap::new();
        let mut open = BTreeMap::<OrderingKey, BTreeSet<i64>>::new();
        let mut ledger = Ledger::new(0, order);
        for step in steps {
            let heads: Vec<i64> = open.values().filter_map(|offsets| offsets.first().copied()).collect();
            match step {
                Step::Read => if let Some((&offset, key)) = log.range(ledger.next()..).next() {
                    let taken = ledger.take(offset, key.as_ref().map(String::as_bytes), 0);
                    prop_assert_eq!(taken.is_some(), !finished.contains(&offset));
                    if let Some(key) = taken {
                        prop_assert_eq!(ledger.attempts(offset), attempts.get(&offset).copied().unwrap_or(0));
                        open.entry(key).or_default().insert(offset);
                    }
                }
                Step::Finish(which) if !heads.is_empty() => {
                    let offset = heads[which % heads.len()];
                    ledger.finish(offset);
                    finished.insert(offset);
                    open.values_mut().for_each(|offsets| offsets.retain(|o| *o != offset));
                }
                Step::Fail(which) if !heads.is_empty() => {
                    let offset = heads[which % heads.len()];
                    ledger.fail(offset);
                    *attempts.entry(offset).or_default() += 1;
                }
                Step::Finish(_) | Step::Fail(_) => {}
                Step::Delete(which) => if let Some((&offset, _)) = log.range(ledger.next()..).nth(which) {
                    log.remove(&offset);
                }
                Step::Advance => ledger.advance(log.range(ledger.next()..).next().map_or(160, |(offset, _)| *offset)),
                Step::Restart => {
                    ledger = restarted(&ledger);
                    open.clear();
                }
            }
            prop_assert!(log.range(..ledger.frontier()).all(|(offset, _)| finished.contains(offset)));
            prop_assert_eq!(ledger.open(), open.values().flatten().count());
        }
    }
}

/// Commits stay in Kafka while the connector is upgraded, so a new metadata format needs a new prefix.
#[test]
fn the_metadata_of_a_commit_has_its_released_form() {
    let mut ledger = taken([10, 11, 12], 100);
    ledger.bind(TopicTag::new("cluster", 7));
    ledger.fail(10);
    ledger.finish(11);
    let keys_only = Ledger::restore(10, Order::Key, "t2:Dgm6cAMAA-fKmrICAcFrfVo@14d4bfa896bafe01").unwrap();
    assert_eq!(keys_only, restarted(&ledger));
    ledger.marks = Marks {
        paused: Some((Pause::Handler, 1_800_000_000)),
        dead_letter: Some(1_700_000_000),
    };
    assert_eq!(
        ledger.metadata(),
        "t3:WDH2ZgMCAAPnypqyAgHBa31a,paused=handler:1800000000,dead=1700000000@14d4bfa896bafe01"
    );
    assert_eq!(restarted(&ledger).attempts(10), 1);
}

#[test]
fn a_keyless_entry_of_the_released_form_stands_for_one_record() {
    // Of the records 0 to 5, which have no key, 1, 3 and 4 are unfinished.
    let body = [5, 0, 0, 2, 0, 1, 0];
    let checksum = crc_fast::crc32_iscsi(&[&1_i64.to_be_bytes()[..], b"k", &body].concat());
    let content = [&checksum.to_be_bytes()[..], &body].concat();
    let metadata = format!(
        "t2:{}",
        base64::Engine::encode(&base64::prelude::BASE64_URL_SAFE_NO_PAD, content)
    );
    for order in [Order::Key, Order::KeyOnly] {
        let mut ledger = restarted(&Ledger::restore(1, order, &metadata).unwrap());
        let unfinished = Vec::from_iter((1..7).filter(|offset| ledger.take(*offset, None, 0).is_some()));
        assert_eq!(unfinished, [1, 3, 4, 6]);
    }
}

#[test]
fn only_the_mark_of_dead_letters_outlives_its_owner_until_it_is_removed() {
    let mut ledger = taken(0..2_000, i64::MAX);
    (0..2_000).step_by(2).for_each(|offset| ledger.finish(offset));
    ledger.bind(TopicTag::new("cluster", 7));
    ledger.marks = Marks {
        paused: Some((Pause::Registry, u32::MAX)),
        dead_letter: Some(u32::MAX),
    };
    let next = restarted(&ledger);
    assert_eq!((next.marks.paused, next.marks.dead_letter), (None, Some(u32::MAX)));
    let cleared = Marks::without_dead_letter(&ledger.metadata()).unwrap();
    let marks = Marks::default();
    assert_eq!(Ledger::restore(1, Order::Key, &cleared), Ok(Ledger { marks, ..next }));
}

#[test]
fn no_finished_record_repeats_however_many_keys_wait_in_batches() {
    const END: i64 = 50_000;
    // Batches that wait; every other record of a range; and busy keys that lag behind those batches.
    let is_open = |n: i64| n < 10_000 || (20_000..30_000).contains(&n) || (n < 12_000 && n % 2 == 0) || n % 100 == 0;
    let key = |n: i64| if n % 100 == 0 { -n % 3_000 } else { n }.to_be_bytes();
    let mut ledger = Ledger::new(0, Order::Key);
    // The offsets have gaps, as in a compacted topic.
    for n in 0..END {
        ledger.take(n * 3, Some(&key(n)), 0);
    }
    (0..END).filter(|n| !is_open(*n)).for_each(|n| ledger.finish(n * 3));
    for read in [15_000, END] {
        ledger = restarted(&ledger);
        for n in 0..read {
            assert_eq!(ledger.take(n * 3, Some(&key(n)), 0).is_some(), is_open(n), "{n}");
        }
    }
}
