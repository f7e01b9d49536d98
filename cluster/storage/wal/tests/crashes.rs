//! Random operations, with power failures and damaged bits between them, compared with a model.

use super::*;
use crate::fs::MemoryFs;
use proptest::prelude::*;
use std::ops::Range;

#[derive(Clone, Debug)]
enum Op {
    /// Appends entries: the group, the number of entries, and the size of each.
    Append(u32, u64, usize),
    Vote(u32),
    Truncate(u32, u64),
    Purge(u32, u64),
    /// Waits until all earlier operations are durable.
    Wait,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0..3u32, 1..6u64, 0..6000usize).prop_map(|(g, n, s)| Op::Append(g, n, s)),
        1 => (0..3u32, 1..2u64, 50_000..120_000usize).prop_map(|(g, n, s)| Op::Append(g, n, s)),
        2 => (0..3u32).prop_map(Op::Vote),
        1 => (0..3u32, 0..4u64).prop_map(|(g, n)| Op::Truncate(g, n)),
        3 => (0..3u32, 0..20u64).prop_map(|(g, n)| Op::Purge(g, n)),
        4 => Just(Op::Wait),
    ]
}

/// The expected state of a group.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: Vec<Entry>,
}

type Models = BTreeMap<u32, Model>;

fn observed(wal: &Wal) -> Models {
    (0..3)
        .map(|g| {
            let group = wal.group(RangeId(g));
            let GroupLogState { vote, purged, .. } = group.state();
            let entries = all(&group);
            (g, Model { vote, purged, entries })
        })
        .collect()
}

/// Runs operations until the power fails. Returns the states after each step, and for each group the last step that
/// must have survived. An append may overtake the appends of other groups, so its acknowledgement counts only for its
/// own group.
fn drive(wal: &Wal, start: Models, ops: &[Op], term: u64) -> (Vec<Models>, [usize; 3]) {
    let mut models = start;
    let mut history = vec![models.clone()];
    let (reported, done) = mpsc::channel();
    let mut waiting = 0;
    let mut acked = [0; 3];
    let settle = |waiting: &mut usize, acked: &mut [usize; 3]| {
        while *waiting > 0 {
            *waiting -= 1;
            let (groups, at, result): (Range<u32>, usize, Result<(), WalError>) = done.recv().unwrap();
            if result.is_ok() {
                groups.for_each(|g| acked[g as usize] = at.max(acked[g as usize]));
            }
        }
    };
    for op in ops {
        match *op {
            Op::Append(g, count, size) => {
                let model = models.get_mut(&g).unwrap();
                let next = match (model.entries.last(), model.purged) {
                    (Some(last), _) => last.id.index + 1,
                    (None, Some(purged)) => purged.index + 1,
                    (None, None) => 0,
                };
                let entries: Vec<_> = (next..next + count).map(|n| entry(term, n, size)).collect();
                for entry in &entries {
                    models.get_mut(&g).unwrap().entries.push(entry.clone());
                    history.push(models.clone());
                }
                let reported = reported.clone();
                let at = history.len() - 1;
                let done = Box::new(move |r| reported.send((g..g + 1, at, r)).unwrap());
                let group = wal.group(RangeId(g));
                group.append(entries, done).unwrap();
                waiting += 1;
            }
            Op::Vote(g) => {
                let vote = vote(term);
                models.get_mut(&g).unwrap().vote = Some(vote);
                history.push(models.clone());
                let reported = reported.clone();
                let at = history.len() - 1;
                wal.group(RangeId(g))
                    .save_vote(vote, Box::new(move |r| reported.send((0..3, at, r)).unwrap()));
                waiting += 1;
            }
            Op::Truncate(g, back) => {
                let model = models.get_mut(&g).unwrap();
                let keep = model.entries.len().saturating_sub(back as usize);
                let first = model.entries.first().map(|e| e.id.index);
                let Some(first) = first.filter(|_| back > 0) else {
                    continue;
                };
                model.entries.truncate(keep);
                history.push(models.clone());
                let reported = reported.clone();
                let at = history.len() - 1;
                wal.group(RangeId(g)).truncate(
                    first + keep as u64,
                    Box::new(move |r| reported.send((0..3, at, r)).unwrap()),
                );
                waiting += 1;
            }
            Op::Purge(g, count) => {
                let model = models.get_mut(&g).unwrap();
                let upto = model.entries.iter().take(count as usize).next_back().map(|e| e.id);
                let Some(upto) = upto else { continue };
                model.entries.retain(|e| e.id.index > upto.index);
                model.purged = Some(upto);
                history.push(models.clone());
                let group = wal.group(RangeId(g));
                group.applied(upto.index + 1);
                group.purge(upto);
            }
            Op::Wait => settle(&mut waiting, &mut acked),
        }
    }
    settle(&mut waiting, &mut acked);
    (history, acked)
}

fn empty() -> Models {
    (0..3).map(|g| (g, Model::default())).collect()
}

/// Regression test: the name of the first segment was not synced if an earlier process had been killed after creating
/// the file. A power failure then lost the whole log.
#[test]
fn a_file_left_by_a_killed_process_gets_a_durable_name() {
    let dir = Path::new("/wal");
    for seed in 0..16 {
        let files = MemoryFs::new(seed);
        files.create_dir(dir).unwrap();
        files.create(&dir.join("00000000.wal")).unwrap();
        let open = || Wal::open(files.for_process(), dir, without_spares()).unwrap();
        let wal = open();
        append(&wal.group(RangeId(1)), vec![entry(1, 0, 10)]).unwrap();
        files.crash();
        drop(wal);
        assert_eq!(all(&open().group(RangeId(1))), [entry(1, 0, 10)]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    /// The power fails at any sync, several times. All acknowledged operations survive in order, and nothing else.
    #[test]
    fn a_crash_keeps_what_was_acknowledged(
        seed in any::<u64>(),
        lives in prop::collection::vec((prop::collection::vec(op(), 1..60), 0..40u64), 1..5),
    ) {
        let files = MemoryFs::new(seed);
        files.short_writes(seed % 3 == 0);
        let dir = Path::new("/wal");
        let mut now = empty();
        for (life, (ops, power)) in lives.into_iter().enumerate() {
            let wal = Wal::open(files.for_process(), dir, small()).unwrap();
            prop_assert_eq!(&observed(&wal), &now);
            wal.shared.scheduler.set_least_write(Duration::ZERO);
            files.power_off_at_sync(power);
            let (history, acked) = drive(&wal, now, &ops, life as u64 + 1);
            if seed % 2 == 0 {
                // Crashes before the log is dropped, so that it can't end cleanly.
                files.crash();
            }
            drop(wal);
            files.crash();
            let wal = Wal::open(files.for_process(), dir, small()).unwrap();
            let found = observed(&wal);
            for (g, acked) in (0..).zip(acked) {
                let step = history.iter().rposition(|state| state[&g] == found[&g]);
                prop_assert!(step >= Some(acked), "life {}, group {}: step {:?} of {} acknowledged", life, g, step,
                    acked);
            }
            now = found;
            drop(wal);
        }
    }

    /// One flipped bit anywhere is either detected or harmless.
    #[test]
    fn a_flipped_bit_is_found(seed in any::<u64>(), ops in prop::collection::vec(op(), 5..40),
        place in any::<(prop::sample::Index, u64)>()) {
        let files = MemoryFs::new(seed);
        let dir = Path::new("/wal");
        let wal = Wal::open(files.for_process(), dir, small()).unwrap();
        let (history, _) = drive(&wal, empty(), &ops, 1);
        drop(wal);
        let mut names = files.list(dir).unwrap();
        names.retain(|entry| !entry.is_dir);
        names.sort_by(|a, b| a.name.cmp(&b.name));
        let file = place.0.get(&names);
        files.flip_bit(&dir.join(&file.name), place.1 % (file.len * 8)).unwrap();
        match Wal::open(files.for_process(), dir, small()) {
            Ok(wal) => prop_assert_eq!(Some(&observed(&wal)), history.last()),
            Err(error) => prop_assert!(matches!(error, OpenError::Corrupt(_)), "{}", error),
        }
    }
}
