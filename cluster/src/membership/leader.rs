//! Decides who leads a range. Only [`choose_leader`] picks a successor, or makes a leader resign.
//!
//! Its callers say why the leader may have to go: a member that stops, the steps of a reassignment, and the control
//! loop, which watches disks and commits. The controller only names a preferred leader.

use super::redundancy::Replica;
use storage::ids::NodeId;

/// How suitable a replica is as the next leader, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Fit,
    HeldDown,
    Drained,
    Behind,
    /// The replica has no vote, is not caught up, or is ineligible.
    Unable,
}

impl Fitness {
    fn of(replica: &Replica) -> Self {
        if !replica.voter || !replica.ready() {
            Self::Unable
        } else if replica.is_behind {
            Self::Behind
        } else if replica.is_drained {
            Self::Drained
        } else if replica.is_held_down {
            Self::HeldDown
        } else {
            Self::Fit
        }
    }
}

/// The condition of a range's current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// It gives way only to a preferred leader that is fit.
    Healthy,
    /// It lacks the role `coordinating`, and gives way to any fit voter.
    Drained,
    /// Its link is slow, but the range's commits are on time. It gives way to any voter that keeps up.
    SlowLink,
    /// It stops, loses its vote, or has a worse disk than the candidates. It gives way to any voter that is able.
    MustLeave,
    /// The range's commits are overdue, and a majority would do clearly better without it. A transfer would first have
    /// to send the whole backlog over its slow link, so it resigns.
    Bottleneck,
}

/// What a range's leader does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Stay,
    Transfer(NodeId),
    /// Give up the leadership at once, and leave the election to the others.
    Resign,
}

/// Chooses the leader of a range that `me` leads. The successor is the fittest of the `candidates`. Among equals it is
/// the `preferred` leader, or else the one whose `turn` it is, so that a member's leaderships do not all go to one
/// other member.
pub(super) fn choose_leader<'r>(
    me: NodeId,
    condition: Condition,
    preferred: Option<NodeId>,
    turn: usize,
    candidates: impl IntoIterator<Item = (&'r NodeId, &'r Replica)>,
) -> Choice {
    let worst = match condition {
        Condition::Healthy | Condition::Drained => Fitness::Fit,
        Condition::SlowLink => Fitness::Drained,
        Condition::MustLeave => Fitness::Behind,
        Condition::Bottleneck => return Choice::Resign,
    };
    let is_wanted = |node| node != me && (condition != Condition::Healthy || preferred == Some(node));
    let rated = candidates
        .into_iter()
        .map(|(node, replica)| (Fitness::of(replica), *node));
    let mut rated = Vec::from_iter(rated.filter(|(fitness, node)| *fitness <= worst && is_wanted(*node)));
    let Some((best, _)) = rated.iter().min().copied() else {
        return Choice::Stay;
    };
    rated.retain(|(fitness, _)| *fitness == best);
    let preferred = preferred.filter(|node| rated.contains(&(best, *node)));
    Choice::Transfer(preferred.unwrap_or(rated[turn % rated.len()].1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(fitness: Fitness) -> Replica {
        Replica {
            voter: true,
            heard: true,
            is_caught_up: fitness != Fitness::Unable,
            is_behind: fitness == Fitness::Behind,
            is_drained: fitness == Fitness::Drained,
            is_held_down: fitness == Fitness::HeldDown,
            ..Replica::default()
        }
    }

    #[test]
    fn the_worse_a_leader_is_the_less_it_asks_of_its_successor() {
        use Fitness::{Behind, Drained, Fit, HeldDown, Unable};
        let to = |node| Choice::Transfer(NodeId(node));
        for (condition, preferred, [second, third], expected) in [
            (Condition::Healthy, 1, [Fit, Fit], Choice::Stay),
            (Condition::Healthy, 3, [Fit, Fit], to(3)),
            (Condition::Healthy, 3, [Fit, HeldDown], Choice::Stay),
            (Condition::Drained, 3, [Fit, Unable], to(2)),
            (Condition::Drained, 3, [Drained, HeldDown], Choice::Stay),
            (Condition::SlowLink, 1, [Drained, HeldDown], to(3)),
            (Condition::SlowLink, 1, [Behind, Unable], Choice::Stay),
            (Condition::MustLeave, 1, [Fit, Fit], to(2)),
            (Condition::MustLeave, 3, [Fit, Fit], to(3)),
            (Condition::MustLeave, 3, [Drained, Behind], to(2)),
            (Condition::MustLeave, 3, [Behind, Unable], to(2)),
            (Condition::MustLeave, 3, [Unable, Unable], Choice::Stay),
            (Condition::Bottleneck, 1, [Unable, Unable], Choice::Resign),
        ] {
            let (nodes, replicas) = ([1, 2, 3].map(NodeId), [Fit, second, third].map(replica));
            let choice = choose_leader(
                nodes[0],
                condition,
                Some(NodeId(preferred)),
                0,
                nodes.iter().zip(&replicas),
            );
            assert_eq!(choice, expected, "{condition:?} {preferred} {second:?} {third:?}");
        }
    }
}
