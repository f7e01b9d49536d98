//! Reports a disk that is full, nearly full, or filling quickly.

use super::{ProblemCode, megabytes};
use crate::value::Value;
use proto::MemberLoad;
use std::time::Duration;

/// Whatever its size, a disk is nearly full if its free space is less than its headroom times this factor.
const LOW_DISK_FACTOR: u64 = 10;

/// Calls `report` with the code, the description and the advice for each problem of the member `name`.
pub(super) fn check_space(name: &str, load: &MemberLoad, mut report: impl FnMut(ProblemCode, String, &'static str)) {
    if load.disk_free < load.disk_headroom {
        let what = format!("{name} refuses records because its disk is full");
        let advice = "Lower a topic's retention, delete records, drop a topic or enlarge the disk.";
        report(ProblemCode::DiskFull, what, advice);
        return;
    }
    let advice = "Enlarge the disk, or lower the retention of large topics.";
    if let Some(percent) = load.disk_warning_percent {
        let what = format!("{name} uses {percent} % of its disk");
        report(ProblemCode::DiskNearlyFull, what, advice);
    } else if load.disk_free < load.disk_headroom.saturating_mul(LOW_DISK_FACTOR) {
        let free = megabytes(load.disk_free);
        report(
            ProblemCode::DiskNearlyFull,
            format!("{name} has only {free} of free disk space"),
            advice,
        );
    }
    if let Some(seconds) = load.disk_warning_seconds {
        let left = Value::Duration(Duration::from_secs((seconds / 60).max(1) * 60));
        let what = format!("the disk of {name} will be full in about {left} if it keeps filling");
        report(ProblemCode::DiskFilling, what, advice);
    }
}
