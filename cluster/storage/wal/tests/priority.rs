//! The order in which small and large appends become durable.

use super::*;
use crate::fs::MemoryFs;

const SMALL: Option<usize> = Some(10);
const LARGE: Option<usize> = Some(8000);
const NO_RECORDS: Option<usize> = None;

/// Queues commands together, each given as its group and its bytes of records. Returns the commands' numbers, grouped
/// by the sync that made them durable.
fn syncs(commands: &[(u32, Option<usize>)], quickest_write: Duration) -> Vec<Vec<usize>> {
    let files = MemoryFs::new(1);
    let wal = Wal::open(files.for_process(), Path::new("/wal"), without_spares()).unwrap();
    wal.shared.scheduler.set_least_write(quickest_write);
    let (reported, durable) = mpsc::channel();
    let writer = wal.shared.writer.lock();
    for (number, &(group, bytes)) in commands.iter().enumerate() {
        let group = wal.group(RangeId(group));
        let files = files.clone();
        let reported = reported.clone();
        let records = Vec::from_iter(bytes.map(|bytes| Bytes::from(vec![0; bytes])));
        let id = id(1, group.state().next());
        let body = Body::Normal(Payload::new("", records));
        let done = Box::new(move |_| reported.send((files.syncs(), number)).unwrap());
        group.append(vec![Entry { id, body }], done).unwrap();
    }
    drop((writer, reported));
    let mut by_sync = BTreeMap::<_, Vec<_>>::new();
    for (sync, number) in durable {
        by_sync.entry(sync).or_default().push(number);
    }
    by_sync.into_values().collect()
}

#[test]
fn small_appends_overtake_only_those_of_other_groups() {
    let commands = [(1, SMALL), (1, LARGE), (1, SMALL), (2, SMALL)];
    assert_eq!(syncs(&commands, Duration::ZERO), [[0, 3], [1, 2]]);
}

#[test]
fn a_command_without_records_neither_overtakes_nor_is_overtaken() {
    let commands = [(1, LARGE), (2, NO_RECORDS), (3, SMALL)];
    assert_eq!(syncs(&commands, Duration::ZERO), [[0, 1, 2]]);
}

#[test]
fn a_second_sync_is_made_only_if_it_saves_time() {
    assert_eq!(syncs(&[(1, SMALL), (2, NO_RECORDS)], Duration::ZERO), [[0, 1]]);
    assert_eq!(syncs(&[(1, LARGE), (2, SMALL)], Duration::from_millis(5)), [[0, 1]]);
}
