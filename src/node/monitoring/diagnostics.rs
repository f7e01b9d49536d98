//! Serves this member's part of a support bundle.

use crate::config::Config;
use metrics::Collector;
use ql::exec::{DiagnosticsReport, Reports};
use std::env::consts::{ARCH, OS};
use std::sync::Arc;
use storage::threads;

/// Returns two collectors that each run all of `collectors`: one for `/metrics`, and one for the bundle.
pub(crate) fn share(collectors: Vec<Collector>) -> [Collector; 2] {
    let collectors = Arc::new(collectors);
    [collectors.clone(), collectors]
        .map(|all| -> Collector { Box::new(move |to| all.iter().for_each(|collect| collect(to))) })
}

/// Registers the report. If the metrics are too large, those of the last collectors are cut off.
pub(crate) fn serve(reports: &Reports, config: &Config, collectors: Vec<Collector>) {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let constant = DiagnosticsReport {
        version: config.build.to_owned(),
        system: format!("{OS} {ARCH} {}", kernel.trim()),
        settings: config.shown_settings.clone(),
        ..DiagnosticsReport::default()
    };
    let collectors = Arc::new(collectors);
    reports.register(DiagnosticsReport::KIND, move |max_bytes: usize| {
        let mut report = constant.clone();
        let collectors = collectors.clone();
        async move {
            let printing = threads::blocking(move || metrics::process::print() + &metrics::print(&collectors));
            for line in printing.await.unwrap_or_default().split_inclusive('\n') {
                report.metrics_truncated |= report.metrics.len() + line.len() > max_bytes;
                if !report.metrics_truncated {
                    report.metrics += line;
                }
            }
            report
        }
    });
}
