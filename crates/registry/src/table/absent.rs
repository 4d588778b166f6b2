//! Instances without a connection.
//!
//! An *awaited* instance keeps its role and share. When its hold ends it *lapses*: it keeps neither, but the table
//! remembers its hash slot and its token for an hour or two.

use std::collections::BTreeMap;

use super::rows::Row;
use crate::{ConnectionKey, Incarnation, Name, Policy};

/// Lapsed instances are a convenience, so beyond these bounds they are forgotten.
const LAPSED_PER_NAME: usize = 256;
const LAPSED_NAMES: usize = 128 * 1024;
/// Hours after which a lapsed instance is forgotten. The first may be nearly over when it lapses.
const REMEMBERED: u64 = 2;

/// Each list is in order of departure and never empty. Every row has a seat.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Vacancies {
    awaited: BTreeMap<Name, Vec<Awaited>>,
    lapsed: BTreeMap<Name, Vec<Lapsed>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Awaited {
    pub(crate) row: Row,
    /// The incarnation of the row's node.
    pub(crate) incarnation: Incarnation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lapsed {
    pub(crate) row: Row,
    pub(crate) hour: u64,
    /// It was the active instance under `standby`.
    pub(crate) was_active: bool,
}

impl Vacancies {
    pub(crate) fn awaited(&self, name: &Name) -> &[Awaited] {
        self.awaited.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn lapsed(&self, name: &Name) -> &[Lapsed] {
        self.lapsed.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn all_awaited(&self) -> impl Iterator<Item = (&Name, &Awaited)> {
        flatten(&self.awaited)
    }

    pub(crate) fn all_lapsed(&self) -> impl Iterator<Item = (&Name, &Lapsed)> {
        flatten(&self.lapsed)
    }

    pub(crate) fn has_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(crate) fn add_awaited(&mut self, name: Name, awaited: Awaited) {
        self.awaited.entry(name).or_default().push(awaited);
    }

    /// Remembers `lapsed` if it has a hash slot or a token.
    pub(crate) fn add_lapsed(&mut self, name: Name, lapsed: Lapsed) {
        let is_hashed = matches!(
            lapsed.row.placement.policy,
            Policy::Sender | Policy::Recipient
        );
        let is_useful = lapsed
            .row
            .seat
            .is_some_and(|seat| is_hashed || seat.token.is_some());
        if is_useful && (self.lapsed.len() < LAPSED_NAMES || self.lapsed.contains_key(&name)) {
            let list = self.lapsed.entry(name).or_default();
            if list.len() >= LAPSED_PER_NAME {
                list.remove(0);
            }
            list.push(lapsed);
        }
    }

    pub(super) fn take_awaited(&mut self, name: &Name, key: ConnectionKey) -> Option<Awaited> {
        let awaited = *self.awaited(name).iter().find(|it| it.row.key() == key)?;
        retain(&mut self.awaited, name, |it| it.row.key() != key);
        Some(awaited)
    }

    pub(super) fn retain_lapsed(&mut self, name: &Name, keep: impl FnMut(&Lapsed) -> bool) {
        retain(&mut self.lapsed, name, keep);
    }

    /// Forgets the instances that lapsed too long before `hour`.
    pub(super) fn expire(&mut self, hour: u64) {
        self.lapsed.retain(|_, list| {
            list.retain(|it| it.hour + REMEMBERED > hour);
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
