//! What each command costs, needs and changes. A command without an entry here does not compile.

use super::table::CommandKind;
use cluster::catalog::QuotaKind;

const FREE: &[QuotaKind] = &[];
const LOADS: &[QuotaKind] = &[QuotaKind::Read];
const STORES: &[QuotaKind] = &[QuotaKind::Write];
pub(crate) const LOADS_AND_STORES: &[QuotaKind] = &[QuotaKind::Read, QuotaKind::Write];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Contract {
    /// The quotas that can delay or refuse the command. Its work is charged whatever this says.
    pub costs: &'static [QuotaKind],
    pub needs: Needs,
    pub changes: Changes,
}

/// What a client needs in order to run a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    Authentication,
    /// A permission on each key. Only such a command may look up a topic.
    Permission,
}

/// What a command can change in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Changes {
    Nothing,
    /// Deliveries and acknowledgements, which stay out of the audit log.
    Deliveries,
    /// It can declare, move or delete something. Only such a command may write a change to the audit log.
    Audited,
}

impl CommandKind {
    pub(crate) fn contract(self) -> Contract {
        use CommandKind::*;
        let (costs, needs, changes) = match self {
            Auth | Hello | Quit | Reset => (FREE, Needs::Nothing, Changes::Nothing),
            Client | Command | Echo | Evalsha | Info | Ping | Script | Select | Set | Refused(_) => {
                (FREE, Needs::Authentication, Changes::Nothing)
            }
            // Each command of a transaction has its own contract.
            Multi | Exec | Discard => (FREE, Needs::Authentication, Changes::Nothing),
            Exists | Type => (FREE, Needs::Permission, Changes::Nothing),
            Xinfo | Xlen | Xpending | Xrange | Xread | Xrevrange => (LOADS, Needs::Permission, Changes::Nothing),
            Xack => (STORES, Needs::Permission, Changes::Deliveries),
            Xautoclaim | Xreadgroup => (LOADS_AND_STORES, Needs::Permission, Changes::Deliveries),
            Xadd => (STORES, Needs::Permission, Changes::Audited),
            Xclaim | Xgroup | Xtrim => (LOADS_AND_STORES, Needs::Permission, Changes::Audited),
        };
        Contract { costs, needs, changes }
    }
}
