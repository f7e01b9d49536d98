//! Damages a random file of one member again and again: every kind of file, in every way.
//!
//! ```text
//! TESSARIDB_DAMAGES=100 TESSARIDB_SEED=7 cargo test --test it -- --ignored --nocapture damage::sweep
//! ```

use super::store::{Store, check, files, flip};
use crate::support::group_member::until;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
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

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

fn contents(folder: &Path) -> HashMap<PathBuf, Vec<u8>> {
    // A running node may have removed a file meanwhile.
    let read = |file: PathBuf| fs::read(&file).ok().map(|bytes| (file, bytes));
    files(folder, "").into_iter().filter_map(read).collect()
}

/// Damages one file of a stopped node, and says how. `earlier`: the files before the last records.
fn damage(folder: &Path, earlier: &HashMap<PathBuf, Vec<u8>>, random: &mut StdRng) -> String {
    loop {
        let (kind, damage) = (
            KINDS.choose(random).expect("kinds"),
            DAMAGES.choose(random).expect("damages"),
        );
        let Some(path) = files(folder, kind).choose(random).cloned() else {
            continue;
        };
        let before = fs::read(&path).expect("a file");
        // Unused parts of files are zeros, and damage there would prove little.
        let mut places = (0..10_000).map(|_| random.random_range(0..before.len().max(1)));
        let Some(at) = places.find(|at| before.get(*at).is_some_and(|byte| *byte != 0)) else {
            continue;
        };
        let (file, len) = (
            File::options().write(true).open(&path).expect("a file"),
            (before.len() - at).min(512),
        );
        match damage {
            Damage::Flipped => flip(&path, at as u64),
            Damage::Zeroed => file.write_all_at(&vec![0; len], at as u64).expect("written"),
            Damage::Cut => file.set_len(at as u64).expect("cut"),
            Damage::Removed => fs::remove_file(&path).expect("removed"),
            Damage::Stale => fs::write(&path, earlier.get(&path).unwrap_or(&before)).expect("written"),
            Damage::Misplaced => file.write_all_at(&before[..len], at as u64).expect("written"),
        }
        if fs::read(&path).ok().is_none_or(|after| after != before) {
            let name = path.strip_prefix(folder).expect("within the folder").display();
            return format!("{name} {damage:?} at {at}");
        }
    }
}

/// A store whose write-ahead log has released a file with large records.
fn filled(members: usize) -> (Store, StdRng) {
    let mut store = Store::with_records(members);
    store.append(260);
    (store, StdRng::seed_from_u64(setting("TESSARIDB_SEED", 1)))
}

#[test]
#[ignore = "slow"]
fn three_members_heal_any_damage_to_one_file() {
    let (mut store, mut random) = filled(3);
    for _ in 0..setting("TESSARIDB_DAMAGES", 2) {
        let member = random.random_range(0..3);
        let role = if store.leader() == member { "leader" } else { "follower" };
        let folder = store.nodes()[member].data();
        let earlier = contents(&folder);
        store.append(6);
        store.until_checkpoint(member);
        store.kill(member);
        let what = damage(&folder, &earlier, &mut random);
        println!("{role}: {what}");
        let start = Instant::now();
        store.restart(member);
        let node = &store.nodes()[member];
        until("the scrubber has seen everything", || {
            node.metric("tessaridb_scrub_rounds_total") > 0
        });
        until("all is repaired", || node.metric("tessaridb_damaged_segments") == 0);
        store.until_in_sync();
        println!("    healed and scrubbed after {:.0?}", start.elapsed());
        store.assert_whole(member);
    }
}

/// The node serves all records, or its check finds the damage. In no case does a start make the damage worse.
#[test]
#[ignore = "slow"]
fn a_single_node_is_whole_again_once_the_damaged_file_is_restored() {
    let (mut store, mut random) = filled(1);
    for _ in 0..setting("TESSARIDB_DAMAGES", 6) {
        let folder = store.nodes()[0].data();
        let earlier = contents(&folder);
        store.append(6);
        store.until_checkpoint(0);
        store.kill(0);
        let sound = contents(&folder);
        let what = damage(&folder, &earlier, &mut random);
        let damaged = folder.join(what.split(' ').next().expect("a name"));
        let (status, report) = check(&folder);
        println!("{what}\n    {}", report.lines().next().unwrap_or_default());
        if status != Some(0) {
            assert_eq!(status, Some(1), "{report}");
            if report.contains("folder is damaged") {
                store.refusal(0);
            } else {
                store.restart(0);
                store.kill(0);
            }
            fs::write(&damaged, &sound[&damaged]).expect("restored");
        }
        store.restart(0);
        store.assert_whole(0);
    }
}
