//! Parses the values of flags. An error says what is expected.

use cluster::catalog::identifier::is_word;
use cluster::catalog::{ObjectKind, check_name};
use ipnet::IpNet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// A parser for a number of bytes within `bounds`, which may have a unit.
pub(super) fn size<N: TryFrom<u64>>(bounds: RangeInclusive<u64>) -> impl Fn(&str) -> Result<N, String> + Clone {
    move |text| {
        let bytes = ql::parse_size(text).ok_or("give a size such as 4096, 512MiB or 10GB")?;
        let within = N::try_from(bytes).ok().filter(|_| bounds.contains(&bytes));
        within.ok_or_else(|| format!("{bytes} is not in {bounds:?}"))
    }
}

pub(super) fn user(text: &str) -> Result<String, String> {
    let checked = check_name(ObjectKind::User, text);
    checked.map(|()| text.to_owned()).map_err(|error| error.to_string())
}

pub(super) fn address(text: &str) -> Result<String, String> {
    host_port(text).map(|_| text.to_owned())
}

/// Parses an address for `--at`. If the text is a URL, the error says what to write instead.
pub(super) fn bare_address(text: &str) -> Result<String, String> {
    match text.split_once("://") {
        Some(("https", _)) => Err("give HOST:PORT alone; for TLS, add --tls-authority FILE".to_owned()),
        Some(_) => Err("give HOST:PORT alone".to_owned()),
        None if text.contains(',') => Err("this command is about one node: give a single HOST:PORT".to_owned()),
        None => address(text),
    }
}

/// Like [`bare_address`], for one or more addresses with commas between them.
pub(super) fn bare_addresses(text: &str) -> Result<String, String> {
    let all: Result<Vec<_>, _> = text.split(',').map(str::trim).map(bare_address).collect();
    Ok(all?.join(","))
}

/// Parses an address that other hosts can connect to: no wildcard, and no port 0.
pub(super) fn advertised(text: &str) -> Result<(String, u16), String> {
    let (host, port) = host_port(text)?;
    let wildcard = host
        .parse::<IpAddr>()
        .is_ok_and(|ip| ip.to_canonical().is_unspecified());
    if wildcard || port == 0 {
        return Err(format!(
            "clients can't connect to {text}: give a host name or IP address, and a port"
        ));
    }
    Ok((host, port))
}

fn host_port(text: &str) -> Result<(String, u16), String> {
    let wrong = || format!("{text:?} is not HOST:PORT");
    let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let port = port.parse().map_err(|_| wrong())?;
    let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    if host.is_empty() || host.contains(char::is_whitespace) {
        return Err(wrong());
    }
    Ok((host.to_owned(), port))
}

pub(super) fn database(text: &str) -> Result<(String, String), String> {
    let (namespace, database) = text
        .split_once('.')
        .ok_or_else(|| format!("{text:?} is not NAMESPACE.DATABASE"))?;
    check_name(ObjectKind::Namespace, namespace).map_err(|error| error.to_string())?;
    check_name(ObjectKind::Database, database).map_err(|error| error.to_string())?;
    Ok((namespace.to_owned(), database.to_owned()))
}

pub(super) fn parameter(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?} is not NAME=VALUE"))?;
    if !is_word(name) {
        return Err(format!("{name:?} is not a parameter name"));
    }
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses the name of a rack. An empty name means no rack.
pub(super) fn rack(text: &str) -> Result<String, String> {
    if !text.is_empty() {
        cluster::catalog::check_rack(text).map_err(|error| error.to_string())?;
    }
    Ok(text.to_owned())
}

/// Parses a member given as `NAME=HOST:PORT`.
pub(super) fn member(text: &str) -> Result<(String, String), String> {
    let (name, at) = text.split_once('=').ok_or("expected NAME=HOST:PORT")?;
    check_name(ObjectKind::Replica, name).map_err(|error| error.to_string())?;
    advertised(at)?;
    Ok((name.to_owned(), at.to_owned()))
}

/// Parses an IP address, or a network in CIDR notation.
pub(super) fn network(text: &str) -> Result<IpNet, String> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical().into()),
        Err(_) => text
            .parse()
            .map_err(|_| format!("{text:?} is neither an IP address nor a network like 10.1.0.0/24")),
    }
}
