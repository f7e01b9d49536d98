//! Damages one file of a store again and again: every kind of file, in every way, while its node runs and while it is
//! stopped. The cases come in turn, and the place in the file is random. Each prints a line with its outcome.
//!
//! ```text
//! TESSARIDB_DAMAGES=132 TESSARIDB_SEED=7 cargo test --test it -- --ignored --nocapture damage::sweep
//! ```

use super::store::{Store, TOPIC, check, files, flip};
use crate::support::setting;
use harness::process::run;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The ends of the names of all kinds of files.
const KINDS: [&str; 11] = [
    "node",
    "cluster",
    "wal.anchor",
    "meta.anchor",
    "meta.redb",
    ".wal",
    ".data",
    ".list",
    "sums",
    ".log",
    ".index",
];

#[derive(Clone, Copy, Debug)]
enum Damage {
    Flipped,
    Zeroed,
    Cut,
    Removed,
    /// The file is as it was before the last records.
    Stale,
    /// A part of the file is written over another.
    Misplaced,
}

const DAMAGES: [Damage; 6] = [
    Damage::Flipped,
    Damage::Zeroed,
    Damage::Cut,
    Damage::Removed,
    Damage::Stale,
    Damage::Misplaced,
];

fn contents(data_dir: &Path, kind: &str) -> HashMap<PathBuf, Vec<u8>> {
    // A running node may have removed a file meanwhile.
    let read = |file: PathBuf| fs::read(&file).ok().map(|bytes| (file, bytes));
    files(data_dir, kind).into_iter().filter_map(read).collect()
}

/// A kind of file, a damage, and whether the node runs meanwhile.
#[derive(Clone, Copy, Debug)]
struct Case(&'static str, Damage, bool);

/// The cases of this run, each with whether it hits a leader. Runs with consecutive seeds continue each other.
fn cases(default_count: u64) -> impl Iterator<Item = (Case, bool)> {
    let both = |kind, damage| {
        [(false, false), (false, true), (true, false), (true, true)]
            .map(|(runs, leads)| (Case(kind, damage, runs), leads))
    };
    let mut all: Vec<_> = KINDS
        .into_iter()
        .flat_map(|kind| DAMAGES.map(|damage| both(kind, damage)))
        .flatten()
        .collect();
    all.shuffle(&mut StdRng::seed_from_u64(0));
    let count = setting("TESSARIDB_DAMAGES", default_count) as usize;
    all.into_iter()
        .cycle()
        .skip(setting("TESSARIDB_SEED", 0) as usize * count)
        .take(count)
}

/// Damages a file, and returns it. `earlier`: the files before the last records. `None` if that changes no such file.
fn damage(
    data_dir: &Path,
    Case(kind, damage, _): Case,
    earlier: &HashMap<PathBuf, Vec<u8>>,
    random: &mut StdRng,
) -> Option<(PathBuf, usize)> {
    (0..30).find_map(|_| {
        let path = files(data_dir, kind).choose(random)?.clone();
        let before = fs::read(&path).ok()?;
        // Unused parts of files are zeros, and damage there would prove little.
        let mut places = (0..10_000).map(|_| random.random_range(0..before.len().max(1)));
        let at = places.find(|at| before.get(*at).is_some_and(|byte| *byte != 0))?;
        let file = File::options().write(true).open(&path).ok()?;
        let len = (before.len() - at).min(512);
        match damage {
            Damage::Flipped => flip(&path, at as u64),
            Damage::Zeroed => file.write_all_at(&vec![0; len], at as u64).expect("written"),
            Damage::Cut => file.set_len(at as u64).expect("cut"),
            Damage::Removed => fs::remove_file(&path).ok()?,
            Damage::Stale => {
                fs::write(&path, earlier.get(&path).filter(|earlier| **earlier != before)?).expect("written")
            }
            Damage::Misplaced => file.write_all_at(&before[..len], at as u64).expect("written"),
        }
        fs::read(&path)
            .ok()
            .is_none_or(|after| after != before)
            .then_some((path, at))
    })
}

/// A store with more records than one file of the write-ahead log holds.
fn filled(members: usize) -> (Store, StdRng) {
    let mut store = Store::with_records(members);
    store.append(260);
    (store, StdRng::seed_from_u64(setting("TESSARIDB_SEED", 0)))
}

/// Appends records, and returns a member's files as they were before.
fn age(store: &mut Store, member: usize, Case(kind, damage, _): Case) -> HashMap<PathBuf, Vec<u8>> {
    let data_dir = store.nodes()[member].data();
    if kind == ".data" && files(&data_dir, kind).is_empty() {
        store.release_log_files(member);
    }
    let earlier = if matches!(damage, Damage::Stale) {
        contents(&data_dir, kind)
    } else {
        HashMap::new()
    };
    store.append(3);
    store.until_checkpoint(member);
    earlier
}

/// Waits until a member has found a damage, and has done what it can do alone.
fn until_handled(store: &Store, member: usize, Case(kind, _, runs): Case) {
    store.until_scrubbed(member);
    // The log first takes the segment out of use. Later rounds look at its extents and its list.
    if runs && [".wal", ".list"].contains(&kind) {
        store.until_scrubbed(member);
    }
}

/// Where a file with this content belongs now. A segment of the log moves when it is taken out of use.
fn current_path(path: &Path, content: &[u8]) -> PathBuf {
    if path.extension().is_none_or(|extension| extension != "wal") {
        return path.to_owned();
    }
    let seq = u64::from_le_bytes(*content[16..].first_chunk().expect("a header"));
    let number = |file: &PathBuf| file.file_name()?.to_str()?.split(['-', '.']).next()?.parse().ok();
    let mut moved = files(&path.with_file_name("extents"), ".data").into_iter();
    moved
        .find(|file| number(file) == Some(seq))
        .unwrap_or_else(|| path.to_owned())
}

#[test]
#[ignore = "slow"]
fn three_members_heal_any_damage_to_one_file() {
    let (mut store, mut random) = filled(3);
    for (case @ Case(kind, how, runs), leads) in cases(2) {
        let member = (store.leader() + if leads { 0 } else { random.random_range(1..3) }) % 3;
        let earlier = age(&mut store, member, case);
        if !runs {
            store.kill(member);
        }
        let start = Instant::now();
        let logged = store.nodes()[member].log().len();
        let damaged = damage(&store.nodes()[member].data(), case, &earlier, &mut random);
        println!("{case:?}: {damaged:?} of member {member}");
        if !runs {
            store.restart(member);
        }
        if damaged.is_none() {
            continue;
        }
        // Clients read on, through another member.
        store.assert_records((member + 1) % 3);
        until_handled(&store, member, case);
        store.until_in_sync();
        let seconds = start.elapsed().as_secs();
        let log = store.nodes()[member].log().split_off(logged);
        store.assert_whole(member);
        let outcomes = [(super::REJOINS, "copied"), ("repaired a damaged segment", "repaired")];
        let outcome = outcomes
            .into_iter()
            .find(|(line, _)| log.contains(line))
            .map_or("local", |(_, outcome)| outcome);
        let role = if leads { "leader" } else { "follower" };
        println!("outcome: {kind} {how:?} runs={runs} {role} {outcome} {seconds} s");
    }
}

/// A node that starts without its newest index closes that segment. The restored index then lacks its last entry.
fn rebuild_index(data_dir: &Path) {
    let all = format!("give-up . --topic {TOPIC} --partition 0 --from 0 --to 1000000");
    let (_, report, _) = run(&all.split(' ').collect::<Vec<_>>(), data_dir);
    assert!(!report.contains("gave up"), "{report}");
}

/// The node serves all records, or its check finds the damage. In no case does it make the damage worse.
#[test]
#[ignore = "slow"]
fn a_single_node_is_whole_again_once_the_damaged_file_is_restored() {
    let (mut store, mut random) = filled(1);
    for (case @ Case(kind, how, runs), _) in cases(4) {
        let data_dir = store.nodes()[0].data();
        let earlier = age(&mut store, 0, case);
        if runs {
            store.until_scrubbed(0);
        } else {
            store.kill(0);
        }
        let intact = contents(&data_dir, kind);
        let damaged = damage(&data_dir, case, &earlier, &mut random);
        println!("{case:?}: {damaged:?}");
        let mut is_reported = true;
        if runs {
            until_handled(&store, 0, case);
            store.assert_nothing_wrong(0);
            is_reported = !store.script("INFO FOR HEALTH").contains("state: 'ok'");
            store.kill(0);
        }
        let (status, report) = check(&data_dir);
        assert!(
            status == Some(0) || status == Some(1) && is_reported,
            "{status:?} {report}"
        );
        let outcome = match &damaged {
            Some((path, _)) if status == Some(1) => {
                let refuses = report.contains("data directory is damaged");
                if refuses {
                    store.refusal(0);
                } else {
                    store.restart(0);
                    store.assert_nothing_wrong(0);
                    store.kill(0);
                }
                // The node rebuilds lists by itself.
                if ![".list", "sums"].contains(&kind) {
                    // A replay may have appended to a segment meanwhile.
                    let grows = [".log", ".index"].contains(&kind);
                    let file = File::options()
                        .write(true)
                        .create(true)
                        .truncate(!grows)
                        .open(current_path(path, &intact[path]));
                    file.and_then(|file| file.write_all_at(&intact[path], 0))
                        .expect("restored");
                }
                if kind == ".index" && !refuses && intact.keys().max() == Some(path) {
                    rebuild_index(&data_dir);
                }
                if refuses { "refused" } else { "served" }
            }
            _ => "local",
        };
        store.restart(0);
        // The list of a missing file is deleted, and rebuilt when the file is back.
        if [".list", "sums", ".data"].contains(&kind) {
            store.until_scrubbed(0);
        }
        store.assert_whole(0);
        if damaged.is_some() {
            println!("outcome: {kind} {how:?} runs={runs} single {outcome}");
        }
    }
}
