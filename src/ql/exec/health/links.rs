//! Reports broken and slow network connections between members.

use super::{Problem, ProblemCode, Subject};
use cluster::catalog::CatalogState;
use cluster::routes::{BrokenLink, MemberStatus};

const ADVICE: &str = "Check the firewall, the routes and the MTU between the two. Until then, keep the relay running.";
const SLOW_ADVICE: &str = "Check the member's network interface, its bandwidth limit, and other traffic from its \
                           machine. It gets its leaderships back by itself once it can send faster.";

/// Reports each broken network connection between two members. A connection that is broken in both directions is
/// reported once. Also reports each member that sends too slowly.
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
        Some(Problem::new(ProblemCode::LinkBroken, Subject::Member(from), what, ADVICE).with_members([to]))
    };
    let slow = members.slow_links.iter().map(|(node, rate)| {
        let name = state.member_name(*node);
        let speed = rate.map_or_else(
            || "too slowly".to_owned(),
            |rate| format!("at most {} kB/s", rate / 1000),
        );
        let what = format!("the link from {name} to the other members is slow: it sends {speed}, so others lead");
        Problem::new(ProblemCode::LinkSlow, Subject::Member(name), what, SLOW_ADVICE)
    });
    links.iter().filter_map(problem).chain(slow).collect()
}
