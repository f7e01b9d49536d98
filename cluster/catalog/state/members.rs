//! Members in the catalog's state.

use super::super::command::CatalogReply;
use super::super::error::{CatalogError, ObjectKind};
use super::super::member::{
    KafkaAddress, MAX_LISTENERS, Member, MemberChange, MemberCommand, MemberPhase, MemberSpec, ReportedAddresses,
    Roles, check_rack,
};
use super::super::names::check_name;
use super::recovery::SKIPPED_IDS_VERSION;
use super::{CatalogState, name_taken, unknown};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{BrokerId, NodeId, RangeId};
use uuid::Uuid;

impl CatalogState {
    /// All members, sorted by broker id.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.values()
    }

    pub fn member(&self, node: NodeId) -> Option<&Arc<Member>> {
        self.members().find(|member| member.node == Some(node))
    }

    pub fn member_named(&self, name: &str) -> Option<&Arc<Member>> {
        self.members().find(|member| member.name.as_deref() == Some(name))
    }

    /// Whether `node` accepts statements and Redis commands that change something. A load balancer keeps sending writes
    /// to a member that is drained or leaving. Such a member forwards them, unless the whole store is read-only.
    pub fn accepts_writes(&self, node: NodeId) -> bool {
        self.member(node).is_none_or(|member| {
            member.roles.writable || !member.coordinates() && self.members().any(|other| other.roles.writable)
        })
    }

    /// Whether the node was dropped, and so may never join the store again, unless its drop is cancelled in time.
    pub fn is_banned(&self, node: NodeId) -> bool {
        self.banned.contains(&node)
    }

    /// Whether members refuse all contact with a node. That is the case for a banned node, except for a dropped member
    /// that is still handing over its ranges.
    pub fn is_excluded(&self, node: NodeId) -> bool {
        self.is_banned(node) && self.member(node).is_none_or(|member| member.is_lost)
    }

    /// All dropped nodes.
    pub fn banned(&self) -> impl Iterator<Item = NodeId> {
        self.banned.iter().copied()
    }

    pub(super) fn join(&mut self, node: NodeId) -> Result<BrokerId, CatalogError> {
        self.check_ban(node)?;
        if let Some(member) = self.member(node) {
            return Ok(member.broker);
        }
        let member = self.new_member(Some(node), MemberPhase::Joined);
        let broker = member.broker;
        self.put_member(member);
        Ok(broker)
    }

    pub(super) fn change_members(&mut self, command: MemberCommand) -> Result<CatalogReply, CatalogError> {
        let mut reply = CatalogReply::Done;
        let lacked = self.lacking_role();
        match command {
            MemberCommand::Define { spec, if_not_exists } => {
                check_name(ObjectKind::Replica, &spec.name)?;
                if self.member_named(&spec.name).is_some() {
                    return name_taken(ObjectKind::Replica, spec.name, if_not_exists);
                }
                reply = CatalogReply::Broker(self.define_member(spec)?);
            }
            MemberCommand::Alter { name, change } => self.alter_member(&name, change)?,
            MemberCommand::Drop { name } => self.drop_member(&name, None)?,
            MemberCommand::Decommission { name, mode } => self.drop_member(&name, Some(mode))?,
            MemberCommand::CancelDrop { name } => self.cancel_drop(&name)?,
            MemberCommand::StopServing { node, roles } => self.stop_serving(node, roles)?,
            MemberCommand::NodeRoles { node, roles } => self.change_roles(existing(self.member(node), node)?, roles)?,
            MemberCommand::ReportAddresses { node, addresses } => self.member_mut(node)?.reported = addresses,
            MemberCommand::RecordPeerAddress { node, at } => {
                self.member_mut(node)?.at.get_or_insert(checked_address(at)?);
            }
            MemberCommand::Bind { broker, node } => self.bind(broker, node)?,
            MemberCommand::Unbind { broker, node } => {
                let held = self
                    .ranges()
                    .filter(|row| self.has_current_placement() && row.voters.contains(&node));
                let held: Vec<RangeId> = held.map(|row| row.id).collect();
                let member = self.member_mut(node)?;
                if member.broker != broker || member.phase == MemberPhase::Leaving {
                    return Err(unknown(ObjectKind::Replica, node));
                }
                // Detach only the node. The member keeps its broker id, name, addresses and roles for the node that
                // takes over.
                member.node = None;
                member.phase = MemberPhase::Declared;
                member.is_lost = false;
                member.inherited_at = None;
                member.former_ranges.extend(held);
                self.banned.insert(node);
            }
            MemberCommand::DeclareLost { nodes } => nodes.into_iter().for_each(|node| self.declare_lost(node)),
            MemberCommand::BeginIncarnation { id } => self.begin_incarnation(id),
            MemberCommand::Joined { node } => {
                let member = self.member_mut(node)?;
                if member.phase == MemberPhase::Declared {
                    member.phase = MemberPhase::Joined;
                }
            }
            MemberCommand::Left { node } => {
                let member = existing(self.member(node), node)?;
                if member.phase != MemberPhase::Leaving || self.ranges().any(|row| row.voters.contains(&node)) {
                    return Err(CatalogError::InvalidValue(format!("node {node} still holds data")));
                }
                self.members.remove(&member.broker);
            }
            MemberCommand::Place { range, voters, leader } => self.place(range, voters, leader)?,
            MemberCommand::RecordReplicas {
                range,
                placed_at,
                former_voters,
            } => {
                if self.find_range(range)?.placed_at == placed_at {
                    self.change_range(range, |row| row.former_voters = Some(former_voters));
                }
            }
            MemberCommand::MarkLost { range } => self.mark_lost(range),
            MemberCommand::GiveUpRange { range, min_term } => self.give_up_range(range, min_term)?,
            MemberCommand::Claim {
                range,
                node,
                partitions,
            } => self.claim(range, node, &partitions)?,
            MemberCommand::ResetSplitIndex { range, index } => self.change_range(range, |row| row.split_index = index),
            MemberCommand::SkipIds => self.skip_missed_ids(),
            MemberCommand::RemoveRange { range } => self.remove_range(range)?,
            MemberCommand::RetireRange { range, term } => {
                self.remove_range(range)?;
                self.retired_term = self.retired_term.max(term);
            }
            MemberCommand::BeginSplit {
                range,
                voters,
                partitions,
            } => self.begin_split(range, &voters, partitions)?,
            MemberCommand::FinishSplit { range, child, index } => self.finish_split(range, child, index),
            MemberCommand::AlterReassignments(change) => self.reassignments.apply(change)?,
            MemberCommand::HoldVersion { is_held } => self.is_version_held = is_held,
            MemberCommand::RaiseVersion { to, members } => self.raise_version(to, &members)?,
        }
        match self.lacking_role() {
            Some(role) if lacked.is_none() => Err(CatalogError::InvalidValue(format!(
                "no member would be left with the role {role}; add another member and give it the role first"
            ))),
            _ => Ok(reply),
        }
    }

    /// Returns a role that the store needs but that no member has, if any. Once any member has joined, the store needs
    /// a member that can vote, and a member that can hold data.
    fn lacking_role(&self) -> Option<&'static str> {
        let joined = || self.members().filter(|member| member.phase == MemberPhase::Joined);
        if self.members().all(|member| member.phase == MemberPhase::Declared) {
            None
        } else if !joined().any(|member| member.coordinates()) {
            Some("coordinating")
        } else {
            (!joined().any(|member| member.holds_data())).then_some("serving")
        }
    }

    fn declare_lost(&mut self, node: NodeId) {
        self.banned.insert(node);
        if let Ok(member) = self.member_mut(node) {
            member.is_lost = true;
        }
    }

    fn begin_incarnation(&mut self, id: Uuid) {
        self.incarnation = Some(id);
        if self.store_version >= SKIPPED_IDS_VERSION {
            self.skip_missed_ids();
        }
        for (_, member) in self.members.clone() {
            let mut member = Arc::unwrap_or_clone(member);
            if let KafkaAddress::At(_) = member.kafka {
                member.kafka = KafkaAddress::Reported;
            }
            member.reported.kafka = None;
            member.listeners.retain(|_, address| *address == KafkaAddress::Hidden);
            member.reported.listeners.clear();
            member.inherited_at.clone_from(&member.at);
            self.put_member(member);
        }
    }

    fn new_member(&mut self, node: Option<NodeId>, phase: MemberPhase) -> Member {
        let broker = BrokerId(self.next.broker);
        self.next.broker += 1;
        Member {
            broker,
            node,
            was_found: false,
            is_lost: false,
            inherited_at: None,
            name: None,
            at: None,
            clients_at: None,
            http_at: None,
            kafka: KafkaAddress::Reported,
            listeners: BTreeMap::new(),
            declared_rack: None,
            roles: Roles::ALL,
            leads: None,
            phase,
            reported: ReportedAddresses::default(),
            former_ranges: BTreeSet::new(),
            departure: None,
        }
    }

    fn member_mut(&mut self, node: NodeId) -> Result<&mut Member, CatalogError> {
        let broker = existing(self.member(node), node)?.broker;
        Ok(Arc::make_mut(&mut self.members[&broker]))
    }

    pub(super) fn put_member(&mut self, member: Member) {
        self.members.insert(member.broker, Arc::new(member));
    }

    fn check_ban(&self, node: NodeId) -> Result<(), CatalogError> {
        if self.is_banned(node) {
            return Err(CatalogError::NodeTombstoned { node });
        }
        Ok(())
    }

    /// Returns the catalog's member row for `node` if it has no name yet, as with the first node of a store. The caller
    /// reuses the row, so that the node keeps its broker id. Fails if the row already has a name, or the node is
    /// banned.
    fn unnamed_row(&self, node: NodeId) -> Result<Option<Member>, CatalogError> {
        self.check_ban(node)?;
        match self.member(node).map(|member| (**member).clone()) {
            Some(Member { name: Some(name), .. }) => Err(CatalogError::InvalidValue(format!(
                "node {node} is already replica {name}"
            ))),
            unnamed => Ok(unnamed),
        }
    }

    fn define_member(&mut self, spec: MemberSpec) -> Result<BrokerId, CatalogError> {
        let unnamed = spec.node.map(|node| self.unnamed_row(node)).transpose()?.flatten();
        let mut member = unnamed.unwrap_or_else(|| self.new_member(spec.node, MemberPhase::Declared));
        self.check_peer_address(&spec.at, member.broker)?;
        member.name = Some(spec.name);
        member.at = Some(spec.at);
        member.clients_at = spec.clients_at.map(checked_address).transpose()?;
        member.http_at = spec.http_at.map(checked_url).transpose()?;
        member.kafka = match spec.kafka_at {
            Some(address) => KafkaAddress::At(host_and_port(&address)?),
            None if spec.hidden => KafkaAddress::Hidden,
            None => KafkaAddress::Reported,
        };
        for (listener, at) in spec.listeners {
            set_listener(&mut member, listener, at)?;
        }
        member.declared_rack = spec.rack.map(checked_rack).transpose()?;
        member.roles = spec.roles.unwrap_or(member.roles);
        let broker = member.broker;
        self.put_member(member);
        Ok(broker)
    }

    fn alter_member(&mut self, name: &str, change: MemberChange) -> Result<(), CatalogError> {
        let mut member = existing(self.member_named(name), name)?;
        match change {
            MemberChange::At(at) => {
                self.check_peer_address(&at, member.broker)?;
                member.inherited_at.take_if(|inherited| *inherited == at);
                member.at = Some(at);
            }
            MemberChange::ClientsAt(at) => member.clients_at = at.map(checked_address).transpose()?,
            MemberChange::HttpAt(at) => member.http_at = at.map(checked_url).transpose()?,
            MemberChange::KafkaAt(Some(at)) => member.kafka = KafkaAddress::At(host_and_port(&at)?),
            MemberChange::KafkaAt(None) => member.kafka = KafkaAddress::Hidden,
            MemberChange::ListenerAt(listener, at) => set_listener(&mut member, listener, at)?,
            MemberChange::Leads(count) => member.leads = count,
            MemberChange::Rack(rack) => member.declared_rack = rack.map(checked_rack).transpose()?,
            MemberChange::Roles(roles) => return self.change_roles(member, roles),
        }
        self.put_member(member);
        Ok(())
    }

    pub(super) fn change_roles(&mut self, member: Member, roles: Roles) -> Result<(), CatalogError> {
        if member.phase == MemberPhase::Leaving && roles != Roles::NONE {
            return Err(CatalogError::InvalidValue(
                "the member is leaving; to keep it, run ALTER REPLICA .. CANCEL DROP".into(),
            ));
        }
        let departure = member.departure.filter(|_| !roles.serving);
        self.put_member(Member {
            roles,
            departure,
            ..member
        });
        Ok(())
    }

    fn bind(&mut self, broker: BrokerId, node: NodeId) -> Result<(), CatalogError> {
        let mut member = existing(self.members.get(&broker), broker)?;
        match member.node {
            Some(bound) if bound == node => return Ok(()),
            Some(other) => {
                return Err(CatalogError::InvalidValue(format!(
                    "the replica is already bound to node {other}"
                )));
            }
            None => (member.node, member.was_found) = (Some(node), true),
        }
        if let Some(unnamed) = self.unnamed_row(node)? {
            self.members.remove(&broker);
            member.broker = unnamed.broker;
            member.phase = unnamed.phase;
            member.reported = unnamed.reported;
        }
        self.put_member(member);
        Ok(())
    }

    fn place(&mut self, range: RangeId, mut voters: Vec<NodeId>, leader: Option<NodeId>) -> Result<(), CatalogError> {
        voters.sort_unstable();
        voters.dedup();
        if voters.is_empty() || leader.is_some_and(|node| !voters.contains(&node)) {
            return Err(CatalogError::InvalidValue(
                "a range needs voters, and its leader must be one of them".into(),
            ));
        }
        let row = self.find_range(range)?;
        // Check only that the newly added voters are members. An existing voter may be a node that lost its disk and is
        // no longer a member. Refusing it would block changes of the preferred leader until the range is reassigned.
        let added = Vec::from_iter(voters.iter().copied().filter(|node| !row.voters.contains(node)));
        if let Some(stranger) = added.iter().find(|node| self.member(**node).is_none()) {
            return Err(unknown(ObjectKind::Replica, stranger));
        }
        if self.is_splitting(row) && row.voters != voters {
            return Err(CatalogError::InvalidValue(format!("range {range} is being split")));
        }
        if !added.is_empty() {
            let is_voter = |member: &Member| member.node.is_some_and(|node| voters.contains(&node));
            self.forget_former_range(range, |member| {
                member.phase != MemberPhase::Declared && !is_voter(member)
            });
        }
        let placed_at = self.has_recovery_commands().then_some(self.version + 1);
        self.change_range(range, |row| {
            if let Some(placed_at) = placed_at.filter(|_| row.voters != voters) {
                row.placed_at = placed_at;
                if !row.moved || row.former_voters.is_some() {
                    row.former_voters = Some(row.holders().filter(|node| !voters.contains(node)).collect());
                }
            }
            if !row.moved && row.founders != voters {
                row.moved = true;
                row.founders = Vec::new();
            }
            row.voters = voters;
            row.leader = leader;
            row.lost = false;
        });
        Ok(())
    }

    /// Removes a range from the [former ranges](Member::former_ranges) of the selected members.
    pub(super) fn forget_former_range(&mut self, range: RangeId, is_selected: impl Fn(&Member) -> bool) {
        for (_, member) in self.members.clone() {
            if member.former_ranges.contains(&range) && is_selected(&member) {
                let mut member = Arc::unwrap_or_clone(member);
                member.former_ranges.remove(&range);
                self.put_member(member);
            }
        }
    }

    /// Refuses a peer address that another member has, because peers are also identified by their addresses.
    fn check_peer_address(&self, at: &str, of: BrokerId) -> Result<(), CatalogError> {
        host_and_port(at)?;
        let others = self.members().filter(|member| member.broker != of);
        let mut same = others.filter(|member| member.at.as_deref() == Some(at));
        match same.find_map(|member| member.name.as_ref()) {
            Some(name) => Err(CatalogError::InvalidValue(format!(
                "{at} is already the address of replica {name}"
            ))),
            None => Ok(()),
        }
    }
}

pub(super) fn existing(row: Option<&Arc<Member>>, name: impl ToString) -> Result<Member, CatalogError> {
    let row = row.ok_or_else(|| unknown(ObjectKind::Replica, name))?;
    Ok((**row).clone())
}

fn checked_address(text: String) -> Result<String, CatalogError> {
    host_and_port(&text).map(|_| text)
}

fn set_listener(member: &mut Member, name: String, at: Option<String>) -> Result<(), CatalogError> {
    check_name(ObjectKind::Listener, &name)?;
    let address = match at {
        Some(at) => KafkaAddress::At(host_and_port(&at)?),
        None => KafkaAddress::Hidden,
    };
    member.listeners.insert(name, address);
    if member.listeners.len() > MAX_LISTENERS {
        return Err(CatalogError::InvalidValue(format!(
            "a member may have at most {MAX_LISTENERS} named listeners"
        )));
    }
    Ok(())
}

fn checked_rack(rack: String) -> Result<String, CatalogError> {
    check_rack(&rack).map(|()| rack)
}

fn checked_url(text: String) -> Result<String, CatalogError> {
    let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    match rest {
        Some(rest) if !rest.is_empty() && !text.contains(char::is_whitespace) => Ok(text),
        _ => Err(CatalogError::InvalidValue(format!(
            "{text:?} is not an http or https URL"
        ))),
    }
}

/// Parses an address that other nodes can connect to: `HOST:PORT`, with an IPv6 host in brackets. Wildcard addresses
/// and port 0 are refused.
fn host_and_port(text: &str) -> Result<(String, u16), CatalogError> {
    let wrong = || CatalogError::InvalidValue(format!("{text:?} is not a usable address; expected HOST:PORT"));
    let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let port: u16 = port.parse().map_err(|_| wrong())?;
    let bracketed = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let wildcard = bracketed
        .unwrap_or(host)
        .parse::<std::net::IpAddr>()
        .is_ok_and(|ip| ip.is_unspecified());
    // No DNS name is longer than 255 bytes.
    let bad = host.is_empty() || host.len() > 255 || host.contains(char::is_whitespace);
    if bad || wildcard || port == 0 || (bracketed.is_none() && host.contains(':')) {
        return Err(wrong());
    }
    Ok((bracketed.unwrap_or(host).to_owned(), port))
}

#[cfg(test)]
mod tests;
