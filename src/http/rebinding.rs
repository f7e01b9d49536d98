//! Protection against DNS rebinding, in which an attacker's site makes its host name resolve to this node's address.
//! Requests from that site's pages then look like requests from the console, and a store without users would run them.

use axum::http::{HeaderMap, header};
use cluster::catalog::CatalogState;
use std::net::IpAddr;

/// Detects possible DNS rebinding. Returns the host name in the request's `Origin` header, unless that name is local or
/// known to belong to this store. `names` has the host names from the node's flags.
///
/// Returns `None` without an `Origin`, which only browsers send. Also returns `None` for an HTTPS origin, because its
/// certificate has proven the name.
pub(super) fn foreign_name<'h>(headers: &'h HeaderMap, names: &[String], catalog: &CatalogState) -> Option<&'h str> {
    let name = host(headers.get(header::ORIGIN)?.to_str().ok()?.strip_prefix("http://")?);
    // DNS rebinding needs a name in public DNS. An IP address, a name without a dot and a name below `localhost` are
    // therefore safe.
    let is_local = name.parse::<IpAddr>().is_ok() || !name.contains('.') || name.ends_with(".localhost");
    let declared = catalog
        .members()
        .flat_map(|member| [&member.at, &member.clients_at, &member.http_at]);
    let is_own = declared
        .flatten()
        .chain(names)
        .any(|own| host(own).eq_ignore_ascii_case(name));
    (!is_local && !is_own).then_some(name)
}

/// The host of a URL, or of `HOST:PORT`.
fn host(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    match address.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next(),
        None => address.split([':', '/']).next(),
    }
    .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_under_a_public_name_of_others_are_foreign() {
        let is_foreign = |origin: &str| {
            let headers = HeaderMap::from_iter([(header::ORIGIN, origin.parse().unwrap())]);
            foreign_name(&headers, &["Store.example".to_owned()], &CatalogState::default()).is_some()
        };
        for own in [
            "127.0.0.1:9080",
            "[::ffff:10.0.0.1]:9080",
            "localhost",
            "a.localhost:1",
            "broker:1",
            "store.example:9080",
        ] {
            assert!(!is_foreign(&format!("http://{own}")), "{own}");
        }
        for other in [
            "attacker.example:9080",
            "127.0.0.1.attacker.example",
            "store.example.attacker.example",
        ] {
            assert!(is_foreign(&format!("http://{other}")), "{other}");
        }
        assert!(!is_foreign("https://proxy.example"));
    }
}
