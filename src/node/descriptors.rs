//! The limit on file descriptors. Each connection, segment and index needs a descriptor, so the usual soft limit of
//! 1,024 is too low.

use crate::config::Config;
use rustix::process::{Resource, getrlimit, setrlimit};
use std::io;
use storage::fs::DescriptorBudget;

/// When descriptors are short, the Kafka port gets this many for each one that another port gets.
const KAFKA_WEIGHT: usize = 4;

/// Raises the soft limit on open files as far as the system allows, and returns the new limit.
///
/// # Errors
/// The kernel refuses. The limit is unchanged.
pub fn raise() -> io::Result<u64> {
    let mut limit = getrlimit(Resource::Nofile);
    // macOS reports the hard limit as unlimited, but may refuse a soft limit above its `OPEN_MAX`.
    let system = if cfg!(target_os = "macos") { 10_240 } else { u64::MAX };
    let now = limit.current.unwrap_or(u64::MAX);
    let highest = limit.maximum.unwrap_or(system).min(system);
    if now < highest {
        limit.current = Some(highest);
        setrlimit(Resource::Nofile, limit)?;
    }
    Ok(now.max(highest))
}

/// Raises the limit on open files, and returns `config` with connection limits that fit it. Warns if it lowers any.
pub(crate) fn fit_connections(config: &Config) -> Config {
    if let Err(error) = raise() {
        tracing::warn!(%error, "can't raise the limit on open files");
    }
    let budget = DescriptorBudget::get();
    let listen = &config.listen;
    let mut fitted = config.clone();
    let limits = &mut fitted.limits;
    let http_ports = listen.serve.iter().count();
    let resp_ports = listen.resp.iter().count();
    let listeners = listen.kafka.len() + http_ports + resp_ports;
    // Connections that wait for their PROXY header count against no port yet. Each listener has its own limit on them.
    let proxied = if listen.proxy_protocol_from.is_empty() {
        0
    } else {
        listeners
    };
    let mut demands = [
        (&mut limits.max_connections, listen.kafka.len().min(1), KAFKA_WEIGHT),
        (&mut limits.max_http_connections, http_ports, 1),
        (&mut limits.max_resp_connections, resp_ports, 1),
        (&mut limits.max_unauthenticated, proxied, 1),
    ]
    .map(|(limit, instances, weight)| Demand {
        limit,
        instances,
        weight,
    });
    if demands.iter().map(Demand::descriptors).sum::<usize>() <= budget.connections {
        return fitted;
    }
    divide(budget.connections, &mut demands);
    let wanted = config.limits.max_connections;
    if limits.max_connections < wanted && limits.max_connections_per_address < wanted {
        // One address could not fill the port with the configured limits, so it must not fill the smaller port either.
        let per_address = (limits.max_connections * 3).div_ceil(4);
        limits.max_connections_per_address = limits.max_connections_per_address.min(per_address);
    }
    tracing::warn!(
        open_files = budget.limit,
        max_connections = limits.max_connections,
        max_connections_per_address = limits.max_connections_per_address,
        max_http_connections = limits.max_http_connections,
        max_resp_connections = limits.max_resp_connections,
        max_unauthenticated = limits.max_unauthenticated,
        "the limit on open files is too low for the configured number of connections, so lower limits apply: \
         raise LimitNOFILE or ulimit -n"
    );
    fitted
}

/// A limit on connections that needs file descriptors.
struct Demand<'a> {
    limit: &'a mut usize,
    /// How many ports or listeners have this limit.
    instances: usize,
    weight: usize,
}

impl Demand<'_> {
    fn descriptors(&self) -> usize {
        *self.limit * self.instances
    }
}

/// Lowers the limits until they fit into `available` descriptors, by weighted max-min fairness.
fn divide(mut available: usize, demands: &mut [Demand<'_>]) {
    demands.sort_by_key(|demand| demand.descriptors() / demand.weight);
    let mut weights: usize = demands.iter().map(|demand| demand.weight).sum();
    for demand in demands {
        if let Some(share) = (available * demand.weight / weights).checked_div(demand.instances) {
            *demand.limit = share.max(1).min(*demand.limit);
        }
        available = available.saturating_sub(demand.descriptors());
        weights -= demand.weight;
    }
}
