//! Keeps a starting process out of Raft while it may be a copy of a running node.

use tokio::sync::watch;

/// What this process may do in its node's name. It only grows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Permission {
    #[default]
    Nothing,
    /// Vote and acknowledge entries.
    Respond,
    /// Also send Raft's requests. A restarted leader would otherwise continue its term at once.
    Request,
}

/// This process's [`Permission`]. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clearance(watch::Sender<Permission>);

impl Clearance {
    pub(crate) fn grant(&self, permission: Permission) {
        self.0.send_modify(|held| *held = permission.max(*held));
    }

    pub(crate) fn has(&self, permission: Permission) -> bool {
        *self.0.borrow() >= permission
    }

    pub(crate) async fn until(&self, permission: Permission) {
        // Cannot fail: `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|it| *it >= permission).await;
    }
}
