//! Reports broken network connections between members.

use super::{Problem, WARNING};
use cluster::catalog::CatalogState;
use cluster::routes::{BrokenLink, MemberStatus};

const ADVICE: &str = "Check the firewall, the routes and the MTU between the two. Until then, keep the relay running.";

/// Reports each broken network connection between two members. A connection that is broken in both directions is
/// reported once.
pub(super) fn link_problems(state: &CatalogState, members: &MemberStatus) -> Vec<Problem> {
    let links = &members.broken_links;
    let problem = |link: &BrokenLink| {
        let is_mutual = links.iter().any(|back| (back.from, back.to) == (link.to, link.from));
        let [from, to, relay] = [link.from, link.to, link.relay].map(|node| state.member_name(node));
        let what = match is_mutual {
            true if link.from > link.to => return None,
            true => format!("the link between {from} and {to} is broken, so {relay} relays their calls"),
            false => format!("the link from {from} to {to} is broken, so {relay} relays its calls"),
        };
        Some(Problem::new(WARNING, &format!("member {from}"), what, ADVICE))
    };
    links.iter().filter_map(problem).collect()
}
