//! The records of a row, drawn from the seed. Each side gets a clone, and thus the same sequence.

use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The length of a round that is limited by time.
const ROUND: Duration = Duration::from_millis(500);
/// The texts are random slices of so many letters and digits.
const SUPPLY: usize = 4 << 20;
/// What a record has besides its text: about this many bytes of names, key and punctuation.
const OVERHEAD: usize = 24;
const MIN_RECORDS: u64 = 256;
/// The number of keys, unless a row needs another.
pub const KEYS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// Records of about 120 bytes.
    Small,
    /// Records of about 4,000 bytes.
    Large,
}

#[derive(Clone)]
pub struct Input {
    size: Size,
    /// The mean size of a record. It is within a tenth of the usual one for `size`.
    pub bytes: usize,
    scale: f64,
    random: Xoshiro256PlusPlus,
    supply: Rc<str>,
}

/// Two fields, whose values need no escaping.
pub struct Record<'a> {
    pub key: String,
    pub text: &'a str,
}

impl Record<'_> {
    pub fn json(&self) -> String {
        format!(r#"{{"k":"{}","text":"{}"}}"#, self.key, self.text)
    }
}

impl Input {
    pub fn new(seed: u64, size: Size, scale: f64) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let usual = if size == Size::Small { 120 } else { 4000 };
        Self {
            size,
            bytes: random.random_range(usual * 9 / 10..=usual * 11 / 10),
            scale,
            supply: Alphanumeric.sample_string(&mut random, SUPPLY).into(),
            random,
        }
    }

    /// An input with another sequence, for one of several clients.
    pub fn fork(&mut self) -> Self {
        Self {
            random: Xoshiro256PlusPlus::from_rng(&mut self.random),
            ..self.clone()
        }
    }

    /// The value for this input's size.
    pub fn choose<T>(&self, small: T, large: T) -> T {
        if self.size == Size::Small { small } else { large }
    }

    /// Like [`Self::choose`], for a number of records that `--scale` changes.
    pub fn count(&self, small: u64, large: u64) -> u64 {
        MIN_RECORDS.max((self.choose(small, large) as f64 * self.scale) as u64)
    }

    /// The length of a round that is limited by time.
    pub fn duration(&self) -> Duration {
        ROUND.mul_f64(self.scale)
    }

    pub fn below(&mut self, end: u64) -> u64 {
        self.random.random_range(0..end)
    }

    /// A record with one of so many keys. Its text has between a half and one and a half times the mean length.
    pub fn record(&mut self, keys: u64) -> Record<'_> {
        let mean = self.bytes - OVERHEAD;
        let length = self.random.random_range(mean / 2..=mean * 3 / 2);
        let start = self.random.random_range(0..SUPPLY - length);
        Record {
            key: format!("k{}", self.below(keys)),
            text: &self.supply[start..start + length],
        }
    }

    /// Writes and syncs a file with a record's JSON on each line.
    pub fn write_lines(&mut self, path: &Path, records: u64) -> std::io::Result<()> {
        let mut file = BufWriter::new(File::create(path)?);
        for _ in 0..records {
            writeln!(file, "{}", self.record(KEYS).json())?;
        }
        file.into_inner()?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_alone_decides_the_records() {
        let records = |seed| {
            let mut input = Input::new(seed, Size::Small, 1.0);
            [(); 20].map(|()| input.record(KEYS).json())
        };
        let first = records(1);
        assert_eq!(first, records(1));
        assert_ne!(first, records(2));
        assert!(first.iter().any(|record| record.len() != first[0].len()));
    }
}
