//! The end of each procedure: the lost members are replaced.

use crate::node::{Node, address_of};
use crate::run::disasters::operator::{Done, Operator, name_of};
use cluster::catalog::{MemberPhase, Roles};

const ALL_ROLES: &str = "ROLES serving, writable, coordinating";

impl Operator<'_> {
    /// "Start the lost members with empty data directories".
    pub fn start_empty_members(&mut self) {
        (0..self.clients.plan.nodes).for_each(|node| self.world.start(node));
    }

    /// The store needs a member that stores records, so the operator keeps a survivor that was leaving.
    pub fn keep_a_survivor(&mut self) -> Done {
        let catalog = self.catalog();
        let holds_data = |node: &Node| catalog.member(node.id).is_some_and(|member| member.holds_data());
        if !self.serving_nodes().any(holds_data) {
            for name in self.serving().into_iter().map(name_of) {
                self.must(&format!(
                    "ALTER REPLICA {name} CANCEL DROP; ALTER REPLICA {name} {ALL_ROLES}"
                ))?;
            }
        }
        Ok(())
    }

    /// Drops some of the members that are down.
    pub fn drop_some_lost_members(&mut self) -> Done {
        for node in 0..self.clients.plan.nodes {
            if !self.world.is_up(node) && self.one_in(2) {
                self.try_drop(node, "")?;
            }
        }
        Ok(())
    }

    /// Waits until each machine has a member again.
    pub fn replace_lost_members(&mut self) -> Done {
        let machines = 0..self.clients.plan.nodes;
        self.wait(|operator| {
            let obstacles: Done<Vec<_>> = machines.clone().map(|node| operator.advance_member(node)).collect();
            Ok(obstacles?
                .into_iter()
                .flatten()
                .reduce(|all, one| format!("{all}; {one}")))
        })
    }

    /// Takes the next step towards a member with all roles on a machine. Returns what is still missing.
    fn advance_member(&mut self, node: usize) -> Done<Option<String>> {
        let name = name_of(node);
        let catalog = self.catalog();
        let member = catalog.member_named(&name);
        let is_own = member.is_some_and(|member| member.node == Some(self.world.id(node)));
        self.world.start(node);
        let missing = match member {
            None if self.world.open(node).is_some() => "is gone, but its node does not exit",
            None => {
                self.must(&format!(
                    "DEFINE REPLICA IF NOT EXISTS {name} AT '{}'",
                    address_of(node)
                ))?;
                "is not declared"
            }
            Some(member) if member.phase == MemberPhase::Leaving => {
                // All machines are in use, so no successor can come first.
                if self.one_in(4) {
                    self.try_drop(node, "FORCE")?;
                }
                if is_own {
                    "does not leave"
                } else {
                    "is dead, and stays draining"
                }
            }
            Some(member) if member.roles != Roles::ALL => {
                self.must(&format!("ALTER REPLICA {name} {ALL_ROLES}"))?;
                "has no roles"
            }
            Some(_) if !is_own => "is not replaced by the empty node",
            Some(member) if member.phase == MemberPhase::Declared || !self.serving().contains(&node) => "does not join",
            Some(_) => return Ok(None),
        };
        Ok(Some(format!("{name} {missing}")))
    }

    /// Types `DROP REPLICA` once. The store may refuse it, or have no majority.
    pub fn try_drop(&mut self, node: usize, force: &str) -> Done {
        let catalog = self.catalog();
        let member = catalog.member_named(&name_of(node));
        if member.is_some_and(|member| member.node == Some(self.world.id(node))) {
            self.world.expect_drop(node);
        }
        let at = self.clients.endpoints.pick(&self.serving());
        self.run_at(at, &format!("DROP REPLICA {} {force}", name_of(node)))
            .map(drop)
    }
}
