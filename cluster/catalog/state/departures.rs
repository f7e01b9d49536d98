//! Members that leave the store, or stop serving. No range loses a replica that way, unless the operator accepts it.
//!
//! The catalog refuses a change that leaves too few members. It also records in a [`Departure`] how many replicas the
//! ranges had. The controller lets the member keep its votes until other members make up that number.

use super::super::error::CatalogError;
use super::super::identifier::Identifier;
use super::super::member::{Departure, DropMode, Member, MemberPhase, Roles};
use super::CatalogState;
use super::members::existing;
use super::pool::DEFAULT_REPLICAS;
use std::sync::Arc;
use storage::ids::NodeId;

/// The store version from which a drop waits for a successor, and can be cancelled.
const DEPARTURES_VERSION: u32 = 3;

impl CatalogState {
    /// Whether all members know the commands `Decommission`, `CancelDrop` and `StopServing`.
    pub fn has_departures(&self) -> bool {
        self.store_version >= DEPARTURES_VERSION
    }

    /// Checks that the members for which `may_succeed` holds can replace `member` in the data ranges and the catalog.
    ///
    /// # Errors
    /// A range would end with fewer replicas than it has and should have. The message lists the ways to go on.
    pub fn check_drop(&self, member: &Member, may_succeed: impl Fn(&Member) -> bool) -> Result<(), CatalogError> {
        let departure = self.departure(member, DropMode::Running);
        let (serving, all) = self.successors(member, may_succeed);
        // Without any serving member, the drop is refused for the lack of that role, which `FORCE` does not override.
        let (what, left, needed) = if (1..departure.replicas).contains(&serving) {
            ("some partitions", serving, departure.replicas)
        } else if (1..departure.catalog_voters).contains(&all) {
            ("the catalog", all, departure.catalog_voters)
        } else {
            return Ok(());
        };
        let name = Identifier(member.name.as_deref().unwrap_or_default());
        let join = if self.has_departures() {
            ""
        } else {
            " and wait until it has joined"
        };
        let lower = if needed > DEFAULT_REPLICAS.into() {
            " Or lower the REPLICATION FACTOR of the namespaces."
        } else {
            ""
        };
        Err(CatalogError::InvalidValue(format!(
            "without {name}, {what} would have only {left} of {needed} replicas. First declare a successor with \
             DEFINE REPLICA{join}.{lower} To accept fewer replicas, run DROP REPLICA {name} FORCE"
        )))
    }

    /// Checks that the joined members for which `may_succeed` holds can take the data ranges of `member`.
    ///
    /// # Errors
    /// A range would end with fewer replicas than it has and should have.
    pub fn check_stop_serving(
        &self,
        member: &Member,
        may_succeed: impl Fn(&Member) -> bool,
    ) -> Result<(), CatalogError> {
        let needed = self.departure(member, DropMode::Running).replicas;
        let (serving, _) = self.successors(member, |other| other.holds_data() && may_succeed(other));
        if !(1..needed).contains(&serving) {
            return Ok(());
        }
        Err(CatalogError::InvalidValue(format!(
            "{} must keep the role serving, because some ranges need {needed} replicas and no other member can take \
             one. Drain it with ROLES serving, or add a member first",
            member.label().unwrap_or("this member")
        )))
    }

    /// Whether a dropped member waits for more successors than are declared.
    pub fn lacks_successor(&self, member: &Member) -> bool {
        let (serving, all) = self.successors(member, |_| true);
        let dropped = member.departure.filter(|_| member.phase == MemberPhase::Leaving);
        dropped.is_some_and(|departure| {
            departure.mode != DropMode::Forced && (serving < departure.replicas || all < departure.catalog_voters)
        })
    }

    /// Counts the other members that stay in the store: those with the role `serving`, and all.
    fn successors(&self, member: &Member, may_succeed: impl Fn(&Member) -> bool) -> (usize, usize) {
        let stays = |other: &&Arc<Member>| {
            other.broker != member.broker && other.phase != MemberPhase::Leaving && !other.is_lost && may_succeed(other)
        };
        let staying = self.members().filter(stays);
        staying.fold((0, 0), |(serving, all), other| {
            (serving + usize::from(other.roles.serving), all + 1)
        })
    }

    /// What a drop of `member` has to preserve now.
    fn departure(&self, member: &Member, mode: DropMode) -> Departure {
        let factors = self.replication_factors();
        let in_use = self.ranges().filter(|row| !row.lost && !row.is_empty());
        // A serving member also matters to the ranges that it does not hold, as the successor of another member.
        let affected =
            in_use.filter(|row| member.holds_data() || member.node.is_some_and(|node| row.voters.contains(&node)));
        let replicas = affected.map(|row| row.voters.len().min(factors[&row.id])).max();
        let joined = self.members().filter(|other| other.phase == MemberPhase::Joined);
        let waiting = self.members().filter_map(|other| other.departure);
        let promised = waiting.filter(|departure| departure.mode == DropMode::Running);
        let catalog_voters = promised.fold(joined.count(), |most, departure| most.max(departure.catalog_voters));
        Departure {
            mode,
            roles: member.roles,
            replicas: replicas.unwrap_or(0),
            catalog_voters: catalog_voters.min(DEFAULT_REPLICAS.into()),
        }
    }

    /// Gives the `voters` of a new range the dropped members that stand in for successors which have not joined yet.
    pub(super) fn add_waiting_members(&self, voters: &mut Vec<NodeId>, replication: Option<u8>) {
        let factor = usize::from(replication.unwrap_or(DEFAULT_REPLICAS));
        let leaving = self
            .members()
            .filter(|member| member.phase == MemberPhase::Leaving && !member.is_lost);
        for (node, departure) in leaving.filter_map(|member| member.node.zip(member.departure)) {
            // A successor that has joined counts even if it can't take the range now.
            let count = voters.len().max(self.data_members().count());
            if departure.mode == DropMode::Running && count < factor.min(departure.replicas) {
                voters.push(node);
            }
        }
    }

    /// Gives a member `roles`, which lack `serving`. It keeps each replica until another member has it.
    pub(super) fn stop_serving(&mut self, node: NodeId, roles: Roles) -> Result<(), CatalogError> {
        let mut member = existing(self.member(node), node)?;
        self.check_stop_serving(&member, |_| true)?;
        if member.holds_data() {
            member.departure = Some(Departure {
                // It stays a member, and so may keep its vote in the catalog anyway.
                catalog_voters: 0,
                ..self.departure(&member, DropMode::Running)
            });
        }
        self.change_roles(member, roles)
    }

    /// Drops a member. Without a `mode`, nothing is checked and the member waits for no successor.
    pub(super) fn drop_member(&mut self, name: &str, mode: Option<DropMode>) -> Result<(), CatalogError> {
        let member = existing(self.member_named(name), name)?;
        let departure = match (member.phase, mode) {
            (MemberPhase::Joined, Some(mode)) => {
                if mode == DropMode::Running {
                    self.check_drop(&member, |_| true)?;
                }
                // A member that has stopped serving is assigned no range, but may still have its replicas.
                let departure = self.departure(&member, mode);
                let replicas = departure
                    .replicas
                    .max(member.departure.map_or(0, |earlier| earlier.replicas));
                Some(Departure { replicas, ..departure })
            }
            _ => member.departure.map(|earlier| Departure {
                mode: earlier.mode.max(mode.unwrap_or(DropMode::Forced)),
                ..earlier
            }),
        };
        self.banned.extend(member.node);
        match member.phase {
            MemberPhase::Declared => drop(self.members.remove(&member.broker)),
            _ => self.put_member(Member {
                phase: MemberPhase::Leaving,
                roles: Roles::NONE,
                departure,
                ..member
            }),
        }
        Ok(())
    }

    pub(super) fn cancel_drop(&mut self, name: &str) -> Result<(), CatalogError> {
        let member = existing(self.member_named(name), name)?;
        // A repeated command succeeds, because the response to the first one may have been lost.
        let (Some(node), MemberPhase::Leaving) = (member.node, member.phase) else {
            return Ok(());
        };
        // The ban of a lost node protects the recovered store, so it must stay.
        if member.is_lost {
            let why = format!("the drop of {name} cannot be cancelled, because unsafe-recover has declared it lost");
            return Err(CatalogError::InvalidValue(why));
        }
        self.banned.remove(&node);
        self.put_member(Member {
            phase: MemberPhase::Joined,
            roles: member.departure.map_or(Roles::ALL, |departure| departure.roles),
            departure: None,
            ..member
        });
        Ok(())
    }
}
