//! Plans in which disks are lost for good, and an operator recovers the store.

use super::backups::BackupPlan;
use super::timing::SHORT_LEASE;
use super::{Access, Episode, Plan, fault, pick};
use rand::RngExt;
use rand::rngs::StdRng;
use storage::ids::{RangeId, SYSTEM_RANGE};

/// Seeds from this one on have such a plan.
pub const FIRST_SEED: u64 = 3_000_000;

/// The kinds of [`fault`] that come between disasters: those of the network and of processes, and hand-overs.
const FAULT_KINDS: [u32; 9] = [0, 1, 2, 3, 4, 5, 6, 11, 13];
/// How long these faults last, in milliseconds.
pub const FAULTS_MS: u64 = 2_500;

/// What befalls one store.
#[derive(Clone, Debug)]
pub struct Disasters {
    /// The namespaces, each with its replication clause.
    pub namespaces: Vec<(&'static str, &'static str)>,
    /// In the order in which they strike.
    pub sequence: Vec<Disaster>,
}

/// One loss, and what leads up to it.
#[derive(Clone, Debug)]
pub struct Disaster {
    pub loss: Loss,
    /// Ordinary faults, which end before the disaster.
    pub faults: Vec<Episode>,
    /// What the survivors miss while the disaster approaches.
    pub lag: Option<Lag>,
    /// The change of members that begins meanwhile.
    pub change: Option<Change>,
    /// For how many milliseconds the disaster approaches.
    pub approach_ms: u64,
    /// Whether the next disaster strikes before the operator has replaced the lost members.
    pub is_interrupted: bool,
}

/// What is lost. Each has its procedure in `docs/operate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The disk of one member, which may have one of two replicas, or the only one.
    Disk,
    /// Nothing: a member seems lost and is dropped, but returns.
    Nothing,
    /// The disks of two dropped members, before their removal has finished.
    DroppedMembers,
    /// The disks of all members but one or two.
    Majority,
    /// The disks of all members but one, and an anchor file of that one.
    MajorityAndAnchor,
    /// All that was written since snapshots of all volumes.
    SinceSnapshots,
    /// All but an earlier snapshot of one volume.
    AllButOneSnapshot,
    /// One record, which is damaged in all replicas.
    Record,
}

/// The ranges whose entries do not reach a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lag {
    Catalog,
    DataRanges,
    /// Half of the data ranges.
    OddRanges,
    /// The other half, and the catalog.
    EvenRanges,
    All,
}

impl Lag {
    /// Whether the member misses the entries of `range`.
    pub fn includes(self, range: RangeId) -> bool {
        match self {
            Self::Catalog => range == SYSTEM_RANGE,
            Self::DataRanges => range != SYSTEM_RANGE,
            Self::OddRanges => !range.0.is_multiple_of(2),
            Self::EvenRanges => range.0.is_multiple_of(2),
            Self::All => true,
        }
    }
}

/// A statement that makes replicas move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A member that the disaster will hit is dropped.
    DropVictim,
    /// Any member is dropped.
    DropAny,
    /// Any member loses its roles.
    TakeRoles,
}

/// The store has up to two members more than `plan`.
pub(super) fn draw(r: &mut StdRng, plan: Plan) -> Plan {
    let nodes = plan.nodes + pick(r, &[0, 0, 1, 1, 2]);
    let mut namespaces = vec![("shop", "")];
    namespaces.extend(r.random_bool(0.4).then_some(("pair", "REPLICATION FACTOR 2")));
    namespaces.extend(r.random_bool(0.5).then_some(("single", "REPLICATION NONE")));
    let mut sequence = vec![disaster(r, nodes)];
    if r.random_bool(0.5) {
        let mut second = disaster(r, nodes);
        if r.random_bool(0.3) {
            sequence[0].is_interrupted = true;
            // Only this procedure does not assume that the other members are complete.
            second.loss = Loss::Majority;
            second.change = None;
        }
        sequence.push(second);
    }
    Plan {
        nodes,
        disasters: Some(Disasters { namespaces, sequence }),
        backup: BackupPlan::default(),
        access: Access::Direct,
        leases: vec![SHORT_LEASE; nodes],
        request_timeout: 2_000,
        slow_sync: plan.slow_sync.min(10),
        links: None,
        grows: false,
        has_racks: false,
        is_pair: false,
        ..plan
    }
}

fn disaster(r: &mut StdRng, nodes: usize) -> Disaster {
    use Change::{DropAny, DropVictim, TakeRoles};
    use Lag::{All, Catalog, DataRanges, EvenRanges, OddRanges};
    let loss = match r.random_range(0..17) {
        0..4 if nodes >= 5 => Loss::DroppedMembers,
        0..5 => Loss::Disk,
        5..7 => Loss::Nothing,
        7 => Loss::MajorityAndAnchor,
        8 => Loss::SinceSnapshots,
        9 => Loss::AllButOneSnapshot,
        10 => Loss::Record,
        _ => Loss::Majority,
    };
    let episode = |r: &mut StdRng| {
        let kind = *pick(r, &FAULT_KINDS);
        let at = r.random_range(0..FAULTS_MS - 100);
        Episode {
            at,
            until: r.random_range(at + 1..FAULTS_MS),
            fault: fault(r, kind, nodes),
        }
    };
    let mut faults: Vec<_> = (0..r.random_range(0..3)).map(|_| episode(r)).collect();
    faults.sort_by_key(|episode| episode.at);
    let lag = *pick(r, &[Catalog, Catalog, DataRanges, OddRanges, EvenRanges, All]);
    let change = *pick(r, &[DropVictim, DropAny, TakeRoles]);
    Disaster {
        loss,
        faults,
        lag: r.random_bool(0.7).then_some(lag),
        change: (r.random_bool(0.4) && !matches!(loss, Loss::DroppedMembers | Loss::Record)).then_some(change),
        approach_ms: r.random_range(200..3_000),
        is_interrupted: false,
    }
}
