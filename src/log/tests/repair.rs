//! The scrubber finds damage, and a repair fills it from another replica.

use super::*;
use format::FILE_HEADER;
use std::path::Path;
use storage::fs::MemoryFs;

const DIR: &str = "/logs";
const BATCHES: i64 = 40;

/// A replica of one partition: batches of 300 bytes and two offsets, over several segments.
struct Replica {
    memory: MemoryFs,
    logs: Arc<Logs>,
    durable: Vec<(PartitionId, LogCheckpoint)>,
}

fn written() -> Vec<StampedBatch> {
    (0..BATCHES)
        .map(|n| batch(Offset(n * 2), 2, 239, 1, n / 3, n))
        .collect()
}

impl Replica {
    fn new() -> Self {
        let memory = MemoryFs::new(1);
        let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
        let logs = open(&fs, &config(DIR), &[]);
        written()
            .into_iter()
            .for_each(|batch| logs.partition(id(0)).append(batch));
        let durable = checkpoint(&logs, &[id(0)]).unwrap();
        Self { memory, logs, durable }.restart()
    }

    fn restart(self) -> Self {
        self.logs.close();
        self.memory.crash();
        let fs: Arc<dyn FileSystem> = Arc::new(self.memory.clone());
        let logs = open(&fs, &config(DIR), &self.durable);
        Self { logs, ..self }
    }

    fn log(&self) -> Arc<PartitionLog> {
        self.logs.partition(id(0))
    }

    fn files(&self, suffix: &str) -> Vec<PathBuf> {
        let entries = self.memory.list(Path::new(DIR)).unwrap().into_iter();
        let names = entries.map(|entry| entry.name).filter(|name| name.ends_with(suffix));
        let mut paths: Vec<_> = names.map(|name| Path::new(DIR).join(name)).collect();
        paths.sort();
        paths
    }

    /// Scrubs everything, and returns the offsets with damage.
    fn scrub(&self) -> Vec<Offset> {
        let (mut from, end) = self.log().bounds();
        while from < end {
            from = self.log().scrub(from).next;
        }
        self.logs.damaged().into_iter().map(|(_, offset)| offset).collect()
    }

    /// Repairs all damage with one batch in each chunk. Returns the number of chunks.
    fn repair_from(&self, source: &Self) -> crate::RewriteResult<usize> {
        let mut chunks = 0;
        for offset in self.scrub() {
            let RepairStart::Begun(mut repair) = self.log().begin_repair(offset)? else {
                panic!("a checkpoint covers everything");
            };
            loop {
                let lacking = repair.copy_intact(&|_| Ok(()))?;
                if lacking.is_empty() {
                    break;
                }
                repair.add_chunk(source.log().read_chunk(lacking.start, lacking.end, 0)?)?;
                chunks += 1;
            }
            repair.commit()?;
        }
        Ok(chunks)
    }

    #[track_caller]
    fn assert_whole(&self) {
        assert_eq!(self.scrub(), [Offset(0); 0]);
        for batch in written() {
            assert!(fetched(&self.log().read(batch.base_offset, 0).unwrap()) == content(&batch));
            assert_eq!(self.log().append_ms(batch.base_offset), Some(batch.append_ms));
        }
    }
}

#[test]
fn a_flipped_bit_anywhere_is_found_and_repaired() {
    let source = Replica::new();
    for file in source.files("") {
        let len = source.memory.open(&file).unwrap().len().unwrap();
        for byte in (0..len).step_by(97) {
            let replica = Replica::new();
            replica.memory.flip_bit(&file, byte * 8 + byte % 8).unwrap();
            assert_eq!(replica.scrub().len(), 1, "{} at {byte}", file.display());
            replica.repair_from(&source).unwrap();
            replica.assert_whole();
            replica.restart().assert_whole();
        }
    }
}

#[test]
fn a_file_that_is_cut_while_it_is_open_is_damaged_from_the_cut_on() {
    let replica = Replica::new();
    let segment = replica.memory.open(&replica.files(".log")[0]).unwrap();
    segment.set_len(FILE_HEADER + 12 * 300 + 100).unwrap();
    assert_eq!(replica.scrub(), [Offset(24)]);
    assert!(replica.log().is_still_damaged(Offset(24)));
}

#[test]
fn giving_up_keeps_the_intact_batches_between_damaged_ones() {
    let replica = Replica::new();
    for batch in [0, 1, 3, 7] {
        let byte = FILE_HEADER + batch * 300 + 200;
        replica.memory.flip_bit(&replica.files(".log")[0], byte * 8).unwrap();
    }
    let RepairStart::Begun(mut repair) = replica.log().begin_repair(Offset(0)).unwrap() else {
        panic!("a checkpoint covers everything");
    };
    assert_eq!(
        repair.skip_damaged().unwrap(),
        [Offset(0)..Offset(4), Offset(6)..Offset(8), Offset(14)..Offset(16)]
    );
}

#[test]
fn lost_segments_are_fetched_again() {
    let source = Replica::new();
    let segments = source.files(".log");
    for lost in [
        &segments[..1],
        &segments[..2],
        &segments[1..2],
        &segments[1..],
        &segments[..],
    ] {
        let replica = Replica::new();
        lost.iter().for_each(|file| replica.memory.remove(file).unwrap());
        replica.memory.sync_dir(Path::new(DIR)).unwrap();
        let replica = replica.restart();
        assert!(replica.repair_from(&source).unwrap() > 0);
        replica.assert_whole();
        replica.restart().assert_whole();
    }
}

#[test]
fn replicas_that_are_damaged_in_different_places_heal_each_other() {
    let replicas = [Replica::new(), Replica::new()];
    for (replica, batch) in replicas.iter().zip([1, 7]) {
        let byte = FILE_HEADER + batch * 300 + 200;
        replica.memory.flip_bit(&replica.files(".log")[0], byte * 8).unwrap();
    }
    assert_eq!(
        replicas[0].repair_from(&replicas[1]).unwrap(),
        1,
        "only the damaged batch is fetched"
    );
    replicas[1].repair_from(&replicas[0]).unwrap();
    replicas.iter().for_each(Replica::assert_whole);
}

#[test]
fn a_repair_without_an_intact_replica_changes_nothing() {
    let replicas = [Replica::new(), Replica::new()];
    for replica in &replicas {
        replica
            .memory
            .flip_bit(&replica.files(".log")[0], (FILE_HEADER + 500) * 8)
            .unwrap();
    }
    let before = replicas[0].files("");
    replicas[0].repair_from(&replicas[1]).unwrap_err();
    assert_eq!((replicas[0].files(""), replicas[0].scrub()), (before, vec![Offset(2)]));
}

#[test]
fn a_power_cut_during_a_repair_leaves_the_old_segment_or_the_new_one() {
    let source = Replica::new();
    for sync in 0..4 {
        let replica = Replica::new();
        replica
            .memory
            .flip_bit(&replica.files(".log")[0], (FILE_HEADER + 500) * 8)
            .unwrap();
        replica.memory.power_off_at_sync(sync);
        let _ = replica.repair_from(&source);
        let replica = replica.restart();
        assert!(replica.repair_from(&source).unwrap() <= 1, "sync {sync}");
        replica.assert_whole();
    }
}

#[test]
fn records_do_not_expire_early_because_files_are_lost_or_cut() {
    let source = Replica::new();
    let expired = |replica: &Replica, now_ms| replica.log().retention_start(now_ms, Some(0), None);
    let cuts = source
        .files(".index")
        .into_iter()
        .map(|index| (index, Some(FILE_HEADER + 40)));
    for (file, cut_to) in cuts.chain([(source.files(".log").remove(1), None)]) {
        let replica = Replica::new();
        match cut_to {
            Some(len) => replica.memory.open(&file).unwrap().set_len(len).unwrap(),
            None => replica.memory.remove(&file).unwrap(),
        }
        let fs: Arc<dyn FileSystem> = Arc::new(replica.memory.clone());
        let logs = open(&fs, &config(DIR), &replica.durable);
        let replica = Replica { logs, ..replica };
        for now_ms in 0..BATCHES / 3 + 2 {
            assert!(
                expired(&replica, now_ms) <= expired(&source, now_ms),
                "{} at {now_ms}",
                file.display()
            );
        }
    }
}

#[test]
fn files_that_were_missing_at_a_checkpoint_count_when_they_are_back() {
    let replica = Replica::new();
    let away = |file: &PathBuf| Path::new("/").join(file.file_name().unwrap());
    let files = replica.files("");
    files
        .iter()
        .for_each(|file| replica.memory.rename(file, &away(file)).unwrap());
    ["/", DIR]
        .iter()
        .for_each(|dir| replica.memory.sync_dir(Path::new(dir)).unwrap());
    let mut replica = replica.restart();
    replica.durable = checkpoint(&replica.logs, &[id(0)]).unwrap();
    files
        .iter()
        .for_each(|file| replica.memory.rename(&away(file), file).unwrap());
    ["/", DIR]
        .iter()
        .for_each(|dir| replica.memory.sync_dir(Path::new(dir)).unwrap());
    let replica = replica.restart();
    let all: Vec<u8> = written().iter().flat_map(content).collect();
    assert!(fetched(&replica.log().read(Offset(0), 1 << 20).unwrap()) == all);
}

#[test]
fn giving_up_removes_only_the_damaged_batches() {
    let replica = Replica::new();
    for batch in [1, 7] {
        replica
            .memory
            .flip_bit(&replica.files(".log")[0], (FILE_HEADER + batch * 300 + 200) * 8)
            .unwrap();
    }
    let RepairStart::Begun(mut repair) = replica.log().begin_repair(Offset(2)).unwrap() else {
        panic!("a checkpoint covers everything");
    };
    assert_eq!(
        repair.skip_damaged().unwrap(),
        [Offset(2)..Offset(4), Offset(14)..Offset(16)]
    );
    repair.commit().unwrap();
    let replica = replica.restart();
    assert_eq!(replica.scrub(), [Offset(0); 0]);
    let kept = written()
        .into_iter()
        .filter(|batch| ![2, 14].contains(&batch.base_offset.0));
    let kept: Vec<u8> = kept.flat_map(|batch| content(&batch)).collect();
    assert!(fetched(&replica.log().read(Offset(0), usize::MAX).unwrap()) == kept);
}

#[test]
fn a_wrong_epoch_in_a_salvaged_directory_does_not_spread() {
    let repaired = Replica::new();
    let broken = Replica::new();
    let flip = |replica: &Replica, at| {
        let file = replica.memory.open(&replica.files(".log")[0]).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ 1], at).unwrap();
    };
    // Damage the records of the first batch in one replica, and that batch's leader epoch in the other replica.
    flip(&repaired, 64 + 100);
    flip(&broken, 64 + 12);
    broken.logs.close();
    let logs = Logs::salvage(Arc::new(broken.memory.clone()), config(DIR)).unwrap();
    assert_eq!(repaired.repair_from(&Replica { logs, ..broken }).unwrap(), 1);
    assert_eq!(repaired.scrub(), []);
}
