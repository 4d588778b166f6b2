//! Instances without a connection.
//!
//! An *awaited* instance keeps its role and share. When its hold ends it *expires*: it keeps
//! neither, but the table remembers its hash slot and its token for an hour or two.

use std::collections::BTreeMap;

use super::rows::ComponentRow;
use crate::{ConnectionKey, Incarnation, Name, Policy};

/// Expired instances are kept on a best-effort basis, and dropped beyond these bounds.
const MAX_EXPIRED_PER_NAME: usize = 256;
const MAX_EXPIRED_NAMES: usize = 128 * 1024;
/// Hour ticks after which an expired instance is dropped. The first tick may come immediately.
const RETENTION_HOURS: u64 = 2;

/// The awaited and expired instances of each name.
///
/// Each list is in order of departure and never empty. Every row has an instance record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AbsentInstances {
    awaited: BTreeMap<Name, Vec<AwaitedInstance>>,
    expired: BTreeMap<Name, Vec<Expired>>,
}

/// An instance whose hold is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AwaitedInstance {
    pub(crate) row: ComponentRow,
    /// The incarnation of the row's node.
    pub(crate) incarnation: Incarnation,
}

/// An instance that has lost its role and share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Expired {
    pub(crate) row: ComponentRow,
    /// The hour in which it expired.
    pub(crate) hour: u64,
    /// It was the active instance under `standby`.
    pub(crate) was_active: bool,
}

impl AbsentInstances {
    pub(crate) fn awaited(&self, name: &Name) -> &[AwaitedInstance] {
        self.awaited.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn expired(&self, name: &Name) -> &[Expired] {
        self.expired.get(name).map_or(&[], Vec::as_slice)
    }

    /// The last connections of the instances of `name` that are awaited or could still resume.
    pub(crate) fn returning(&self, name: &Name) -> Vec<ConnectionKey> {
        let expired = self.expired(name).iter().map(|it| it.row);
        let resumable = expired.filter(|row| row.record.is_some_and(|it| it.token.is_some()));
        let awaited = self.awaited(name).iter().map(|it| it.row);
        awaited.chain(resumable).map(|row| row.key()).collect()
    }

    pub(crate) fn all_awaited(&self) -> impl Iterator<Item = (&Name, &AwaitedInstance)> {
        flatten(&self.awaited)
    }

    pub(crate) fn all_expired(&self) -> impl Iterator<Item = (&Name, &Expired)> {
        flatten(&self.expired)
    }

    pub(crate) fn has_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(crate) fn add_awaited(&mut self, name: Name, awaited: AwaitedInstance) {
        self.awaited.entry(name).or_default().push(awaited);
    }

    /// Remembers `expired` if it has a hash slot or a token.
    pub(crate) fn add_expired(&mut self, name: Name, expired: Expired) {
        let is_hashed = matches!(
            expired.row.placement.policy,
            Policy::Sender | Policy::Recipient
        );
        let is_useful = expired
            .row
            .record
            .is_some_and(|record| is_hashed || record.token.is_some());
        if is_useful && (self.expired.len() < MAX_EXPIRED_NAMES || self.expired.contains_key(&name))
        {
            let list = self.expired.entry(name).or_default();
            if list.len() >= MAX_EXPIRED_PER_NAME {
                list.remove(0);
            }
            list.push(expired);
        }
    }

    pub(super) fn take_awaited(
        &mut self,
        name: &Name,
        key: ConnectionKey,
    ) -> Option<AwaitedInstance> {
        let awaited = *self.awaited(name).iter().find(|it| it.row.key() == key)?;
        retain(&mut self.awaited, name, |it| it.row.key() != key);
        Some(awaited)
    }

    pub(super) fn retain_expired(&mut self, name: &Name, keep: impl FnMut(&Expired) -> bool) {
        retain(&mut self.expired, name, keep);
    }

    /// Drops the instances that expired [`RETENTION_HOURS`] or more before `hour`.
    pub(super) fn prune(&mut self, hour: u64) {
        self.expired.retain(|_, list| {
            list.retain(|it| it.hour + RETENTION_HOURS > hour);
            !list.is_empty()
        });
    }
}

fn flatten<T>(lists: &BTreeMap<Name, Vec<T>>) -> impl Iterator<Item = (&Name, &T)> {
    lists
        .iter()
        .flat_map(|(name, list)| list.iter().map(move |it| (name, it)))
}

fn retain<T>(lists: &mut BTreeMap<Name, Vec<T>>, name: &Name, keep: impl FnMut(&T) -> bool) {
    if let Some(list) = lists.get_mut(name) {
        list.retain(keep);
        if list.is_empty() {
            lists.remove(name);
        }
    }
}
