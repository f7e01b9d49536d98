//! The part of a plan that concerns the backup.

use super::{Access, Plan, pick};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use strum::VariantArray;

/// The link between a node and the bucket.
#[derive(Clone, Copy, Debug, Default)]
pub struct BucketLink {
    /// The least time of a request, in milliseconds.
    pub latency: u64,
    /// The bytes per millisecond that all requests of the node share. `None`: no limit.
    pub rate: Option<u64>,
}

/// What befalls the bucket once, besides single requests that fail, hang or arrive late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketFault {
    /// It refuses all requests for a while, as after the expiry of the credentials.
    Outage,
    /// One member sees another, empty bucket for a while.
    Differs,
    /// An object is lost, cut or flipped.
    Damage,
    /// The write of a manifest hangs for twice `KEEP`, and another member becomes the backup leader meanwhile.
    FrozenBackupLeader,
}

/// A client that deletes records while they are being saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// A pipeline purges its input.
    Pipeline,
    /// A topic is dropped under its producer, and restored.
    Drop,
}

/// A fault that lasts for several times `KEEP`, while a partition with a single replica has a backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, VariantArray)]
pub enum LastingFault {
    /// A batch of the backlog is damaged.
    UnreadableBatch,
    /// The partition's member is down.
    NoLeader,
    /// The bucket refuses that member.
    RefusedMember,
    /// The bucket refuses to store manifests.
    RefusedManifests,
    /// The bucket stores records, but does not confirm that.
    LostResponses,
    /// The backlog takes longer than `KEEP` to upload.
    NarrowLink,
}

/// What the backup meets in a simulation.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupPlan {
    /// How fast the bucket is.
    pub link: BucketLink,
    /// It does not count as a fault of a pair: clients must not notice it.
    pub fault: Option<BucketFault>,
    /// The client that runs beside the usual ones.
    pub deletion: Option<Deletion>,
    /// It replaces all other faults, and the usual clients.
    pub lasting: Option<LastingFault>,
}

impl BackupPlan {
    pub(super) fn of(seed: u64) -> Self {
        use BucketFault::{Damage, Differs, FrozenBackupLeader, Outage};
        let random = &mut StdRng::seed_from_u64(seed);
        Self {
            link: BucketLink {
                latency: *pick(random, &[1, 1, 5, 5, 25, 75]),
                // The slowest link has 5 Mbit/s.
                rate: Some(*pick(random, &[625, 2_500, 100_000])),
            },
            fault: [Outage, Damage, Differs, Damage, FrozenBackupLeader]
                .get(seed as usize % 11)
                .copied(),
            deletion: Some(if random.random() {
                Deletion::Pipeline
            } else {
                Deletion::Drop
            }),
            lasting: None,
        }
    }
}

/// The plan with a lasting fault. Consecutive numbers give all such faults in turn.
pub(super) fn lasting(number: u64, plan: Plan) -> Plan {
    let faults = LastingFault::VARIANTS;
    Plan {
        backup: BackupPlan {
            fault: None,
            deletion: Some(Deletion::Pipeline),
            lasting: Some(faults[number as usize % faults.len()]),
            ..plan.backup
        },
        access: Access::Direct,
        checkpoint: 1_000,
        slow_sync: plan.slow_sync.min(2),
        grows: false,
        is_pair: false,
        ..plan
    }
}
