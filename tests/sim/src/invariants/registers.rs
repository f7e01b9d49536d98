//! Each object that an administrator changes is linearizable.
//!
//! An object has one writer, which repeats a change until it is acknowledged. So each read must find the last value.
//! Any other value comes from an outdated member, from a change that was acknowledged but not written, or from an
//! abandoned request that ran after a later one.

use super::{Checked, check};

const NAME: &str = "registers";

/// `None`: the object does not exist.
pub fn read(object: &str, written: Option<i64>, found: Option<i64>) -> Checked {
    check(NAME, found == written, || {
        format!("{object} is {found:?}, after {written:?} was acknowledged")
    })
}
