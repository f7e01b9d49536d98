//! Decides from the members' figures what slows the store down. docs/operate/slow.md lists the thresholds.
//!
//! A member that lacks CPU time also measures long syncs and long round trips. Its disk and its links are therefore
//! blamed only for delays that the CPU does not explain.

use super::report::{CpuLoad, LinkLoad, LoadReport};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A shorter period shows only the work of the member's start.
const MIN_SECONDS: u64 = 5;
const SLOW_SYNC_MICROS: u64 = 20_000;
const SLOW_ROUND_TRIP_MICROS: u64 = 20_000;
/// The threshold for weaker evidence: only some probes are slow, or an end of the link lacks CPU time.
const VERY_SLOW_ROUND_TRIP_MICROS: u64 = 100_000;
/// About how often a member waits for a core during one sync or probe.
const WAKE_UPS: u64 = 4;
/// Probes run together with a member's other periodic work, and queue behind it. Each percent of the time that the
/// member waits for a core delays them by about this much.
const QUEUE_MICROS_PER_PERCENT: u64 = 2_000;
const PAUSED_PERCENT: u64 = 20;

/// The reports of the members that responded, by name.
pub(super) type LoadReports = BTreeMap<String, LoadReport>;

/// One reason why the store is slow.
#[derive(Debug)]
pub(super) struct Bottleneck {
    /// `cpu`, `disk`, `link` or `quota`.
    pub cause: &'static str,
    pub member: Option<String>,
    pub what: String,
    pub advice: &'static str,
}

pub(super) fn find(reports: &LoadReports) -> Vec<Bottleneck> {
    let measured = reports.iter().filter(|(_, report)| report.seconds >= MIN_SECONDS);
    let mut measured = Vec::from_iter(measured);
    // Members that share a machine are all starved. The operator should see the worst one first.
    measured.sort_by_key(|(_, report)| Reverse(report.cpu.waiting_percent));
    let of_members = measured
        .into_iter()
        .flat_map(|(name, report)| [cpu(name, &report.cpu), disk(name, report)]);
    of_members.flatten().chain(links(reports)).collect()
}

impl CpuLoad {
    /// Whether the member lacks CPU time, for any reason.
    pub fn is_starved(&self) -> bool {
        cpu("", self).is_some()
    }
}

fn cpu(name: &str, load: &CpuLoad) -> Option<Bottleneck> {
    let CpuLoad {
        cores,
        used_percent: used,
        waiting_percent: waiting,
        throttled_percent: throttled,
        stolen_percent: stolen,
        paused_percent: paused,
        ..
    } = *load;
    // Short waits for a core do not explain why most wake-ups are late.
    let is_stopped = paused >= 50 && load.wake_up_micros < 20_000;
    // The more specific causes come first, because they also make threads wait and wake up late.
    let (what, advice) = if throttled >= 20 {
        (
            format!("is starved of CPU: its cgroup throttles it {throttled} % of the time, at {used} % of a core"),
            "Raise or remove the CPU limit of its container or service.",
        )
    } else if cores > 0 && used / cores >= 80 {
        (
            format!(
                "is busy: it uses {used} % CPU, of the {} % that its cores offer",
                100 * cores
            ),
            "Limit the busiest client with ALTER QUOTA, or let it send larger batches. Otherwise add cores or members.",
        )
    } else if stolen >= 20 {
        (
            format!("is starved of CPU: the hypervisor steals {stolen} % of its machine's time"),
            "Check the CPU credits of the virtual machine, or move to one with dedicated cores.",
        )
    } else if waiting >= used.max(paused).max(40) && !is_stopped {
        (
            format!(
                "is starved of CPU: in each second, its threads run for {} ms and wait {} ms for a core",
                10 * used,
                10 * waiting
            ),
            "Find the other busy processes on its machine with top. Move them, or reserve cores for the member.",
        )
    } else if paused >= PAUSED_PERCENT {
        (
            format!("is starved of CPU: its process does not run {paused} % of the time"),
            "Find what pauses it: signals, a frozen container or virtual machine, swapping, or other busy processes.",
        )
    } else {
        return None;
    };
    Some(Bottleneck {
        cause: "cpu",
        member: Some(name.to_owned()),
        what: format!("{name} {what}"),
        advice,
    })
}

fn disk(name: &str, report: &LoadReport) -> Option<Bottleneck> {
    let load = &report.disk;
    let micros = load.sync_micros.saturating_sub(WAKE_UPS * report.cpu.wake_up_micros);
    // A log that is always busy with fast syncs is not saturated: more writes would only share these syncs.
    let is_saturated = load.busy_percent >= 90 && micros >= SLOW_SYNC_MICROS / 2;
    // One outlier among the few syncs of an idle store raises their mean, too.
    let is_usual = load.slow_syncs >= 3 && 2 * load.slow_syncs > load.syncs;
    let costs_much = load.busy_percent >= 25 && cpu(name, &report.cpu).is_none();
    let is_slow = (is_saturated || micros >= SLOW_SYNC_MICROS) && (is_usual || costs_much);
    let megabytes = |bytes: u64| bytes as f64 / 1e6;
    is_slow.then(|| Bottleneck {
        cause: "disk",
        member: Some(name.to_owned()),
        what: format!(
            "the disk of {name} is {}: a sync takes {} ms, and it is busy {} % of the time \
             ({:.1} MB/s written, {:.1} MB/s read)",
            if is_saturated { "saturated" } else { "slow" },
            load.sync_micros / 1000,
            load.busy_percent,
            megabytes(load.written_per_second),
            megabytes(load.read_per_second),
        ),
        advice: "Check the volume's limits on IOPS and throughput, and what else uses it (iostat -x 1). If the \
                 traffic is high, limit the busiest client with ALTER QUOTA.",
    })
}

fn is_slow_link(from: &LoadReport, link: &LinkLoad, reports: &LoadReports) -> bool {
    let ends = || reports.get(&link.to).into_iter().chain([from]).map(|end| &end.cpu);
    let wait = |end: &CpuLoad| WAKE_UPS * end.wake_up_micros + QUEUE_MICROS_PER_PERCENT * end.waiting_percent;
    let waits: u64 = ends().map(wait).sum();
    if ends().any(|end| end.paused_percent >= PAUSED_PERCENT) {
        false
    } else if ends().any(CpuLoad::is_starved) {
        link.shortest_micros >= VERY_SLOW_ROUND_TRIP_MICROS + waits
    } else {
        link.shortest_micros >= SLOW_ROUND_TRIP_MICROS + waits
            || link.round_trip_micros >= VERY_SLOW_ROUND_TRIP_MICROS + waits
    }
}

/// Reports each slow link once, under the end that has more slow links. That end is the likely cause.
fn links(reports: &LoadReports) -> Vec<Bottleneck> {
    let mut slow: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
    for (name, report) in reports {
        for link in report.links.iter().filter(|link| is_slow_link(report, link, reports)) {
            for (one, other) in [(name, &link.to), (&link.to, name)] {
                let micros = slow.entry(one).or_default().entry(other).or_default();
                *micros = link.round_trip_micros.max(*micros);
            }
        }
    }
    let mut found = Vec::new();
    while let Some((&name, others)) = slow.iter().max_by_key(|(_, others)| others.len()) {
        let times = Vec::from_iter(
            others
                .iter()
                .map(|(other, micros)| format!("{} ms to {other}", micros / 1000)),
        );
        found.push(Bottleneck {
            cause: "link",
            member: Some(name.to_owned()),
            what: format!("{name} has a slow link: a round trip takes {}", times.join(", ")),
            advice: "Measure the link with ping and iperf3. If it is full, compress in the producers, lower MOVE \
                     RATE, or limit the busiest client with ALTER QUOTA.",
        });
        slow.retain(|member, others| {
            others.remove(name);
            *member != name && !others.is_empty()
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::report::DiskLoad;
    use super::*;

    /// What is found if `change` is applied to the first of three idle members.
    fn found(change: impl Fn(&mut LoadReport)) -> Vec<String> {
        let mut reports = ["a", "b", "c"].map(|name| (name.to_owned(), LoadReport::default()));
        reports[0].1.seconds = 10;
        reports[0].1.cpu.cores = 2;
        change(&mut reports[0].1);
        let all = find(&reports.into()).into_iter();
        all.map(|one| format!("{} {}", one.cause, one.member.unwrap()))
            .collect()
    }

    fn syncs(syncs: u64, slow_syncs: u64, millis: u64) -> DiskLoad {
        DiskLoad {
            syncs,
            slow_syncs,
            sync_micros: 1000 * millis,
            busy_percent: syncs * millis / 100,
            ..DiskLoad::default()
        }
    }

    fn round_trips(millis: u64) -> Vec<LinkLoad> {
        Vec::from(["b", "c"].map(|to| LinkLoad {
            to: to.to_owned(),
            round_trip_micros: 1000 * millis,
            shortest_micros: 1000 * millis,
        }))
    }

    #[test]
    fn ordinary_figures_are_no_bottleneck() {
        assert!(found(|_| ()).is_empty());
        assert!(found(|a| a.disk = syncs(2000, 40, 5)).is_empty(), "a cloud volume");
        assert!(found(|a| a.disk = syncs(3, 1, 300)).is_empty(), "an outlier");
        assert!(found(|a| a.links = round_trips(3)).is_empty(), "three zones");
        assert!(found(|a| a.cpu.used_percent = 140).is_empty());
        let jitter = found(|a| {
            a.links = round_trips(5);
            a.links[0].round_trip_micros = 40_000;
        });
        assert!(jitter.is_empty());
    }

    #[test]
    fn each_cause_is_found_once() {
        assert_eq!(found(|a| a.disk = syncs(10, 10, 25)), ["disk a"]);
        assert_eq!(found(|a| a.disk = syncs(800, 100, 12)), ["disk a"]);
        assert_eq!(found(|a| a.links = round_trips(30)), ["link a"]);
        assert_eq!(found(|a| a.cpu.used_percent = 180), ["cpu a"]);
        assert_eq!(found(|a| a.cpu.stolen_percent = 30), ["cpu a"]);
    }

    /// The reports of members whose threads wait so many percent of the time.
    fn waiting(percents: [u64; 3]) -> LoadReports {
        let report = |waiting_percent| LoadReport {
            seconds: 10,
            cpu: CpuLoad {
                waiting_percent,
                ..CpuLoad::default()
            },
            ..LoadReport::default()
        };
        let names = ["a", "b", "c"].map(str::to_owned);
        names.into_iter().zip(percents.map(report)).collect()
    }

    #[test]
    fn members_that_queue_for_shared_cores_have_no_slow_link() {
        let mut reports = waiting([29, 27, 32]);
        reports.get_mut("a").unwrap().links = round_trips(110);
        assert!(find(&reports).is_empty());
    }

    #[test]
    fn the_most_starved_member_comes_first() {
        assert_eq!(find(&waiting([73, 364, 73]))[0].member.as_deref(), Some("b"));
    }

    #[test]
    fn pauses_are_not_blamed_on_the_disk_or_a_link() {
        let paused = found(|a| {
            a.cpu.paused_percent = 90;
            a.disk = syncs(200, 10, 45);
            a.links = round_trips(500);
        });
        assert_eq!(paused, ["cpu a"]);
    }
}
