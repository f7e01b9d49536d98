//! The offset of a record.

use std::ops::{Add, AddAssign, Sub, SubAssign};

/// A Kafka offset: a record's number in its partition, from 0. Subtracting two offsets gives a count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Offset(pub i64);

impl Offset {
    /// Below all offsets.
    pub const MIN: Self = Self(i64::MIN);
    /// Above all offsets.
    pub const MAX: Self = Self(i64::MAX);

    /// Adds `count`, or returns `None` on overflow. Use this for counts that were not validated.
    pub fn checked_add(self, count: i64) -> Option<Self> {
        self.0.checked_add(count).map(Self)
    }

    /// Adds `count`, and stops at [`Self::MAX`] instead of overflowing.
    pub fn saturating_add(self, count: i64) -> Self {
        Self(self.0.saturating_add(count))
    }
}

impl Add<i64> for Offset {
    type Output = Self;

    fn add(self, count: i64) -> Self {
        Self(self.0 + count)
    }
}

impl AddAssign<i64> for Offset {
    fn add_assign(&mut self, count: i64) {
        self.0 += count;
    }
}

impl Sub<i64> for Offset {
    type Output = Self;

    fn sub(self, count: i64) -> Self {
        Self(self.0 - count)
    }
}

impl SubAssign<i64> for Offset {
    fn sub_assign(&mut self, count: i64) {
        self.0 -= count;
    }
}

impl Sub for Offset {
    type Output = i64;

    fn sub(self, earlier: Self) -> i64 {
        self.0 - earlier.0
    }
}
