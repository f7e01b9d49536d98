//! The lock that all groups share.

use super::LiveGroups;
use parking_lot::{Mutex, MutexGuard};
use std::ops::{Deref, DerefMut};

#[derive(Default)]
pub(crate) struct GroupsLock(Mutex<LiveGroups>);

/// The guard of [`GroupsLock`]. When dropped, it writes a log message for each group member that was removed. It
/// releases the lock first, because logging can block.
pub(crate) struct GroupsGuard<'l>(MutexGuard<'l, LiveGroups>);

impl GroupsLock {
    pub(crate) fn lock(&self) -> GroupsGuard<'_> {
        GroupsGuard(self.0.lock())
    }
}

impl Deref for GroupsGuard<'_> {
    type Target = LiveGroups;

    fn deref(&self) -> &LiveGroups {
        &self.0
    }
}

impl DerefMut for GroupsGuard<'_> {
    fn deref_mut(&mut self) -> &mut LiveGroups {
        &mut self.0
    }
}

impl Drop for GroupsGuard<'_> {
    fn drop(&mut self) {
        if self.removed.is_empty() {
            return;
        }
        let removed = std::mem::take(&mut self.removed);
        MutexGuard::unlocked(&mut self.0, || {
            for (group, member) in removed {
                let host = member.client_host;
                let reason = member.reason;
                tracing::info!(%group, member = %member.id, %host, reason, "a member was removed from its group");
            }
        });
    }
}
