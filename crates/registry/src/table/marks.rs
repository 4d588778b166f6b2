//! Records about domains that are stored as [away](AwayDomains) entries, under keys that are not
//! domains. Every release replicates, saves and ages them alike, and older ones never read them.

use super::away::{Absence, AwayDomains};
use super::command::TableCommand;
use crate::DomainKey;
use crate::record::RecordKey;

/// The entry of a domain with a [`RecordKey::Released`] mark is void while it has this hold. The
/// next departure overwrites it. Older releases still treat the domain as away, and bounce its
/// stanzas at once.
const RELEASED_HOLD_MS: u32 = 1;

/// One entry of a [`TableCommand::Expected`].
pub(crate) type AwayEntry = (DomainKey, u32);

impl TableCommand {
    /// Whether it changes or ages [`AwayDomains::declarations`], or whose declarations count.
    pub(crate) fn affects_declarations(&self) -> bool {
        match self {
            Self::Expected(entries) => entries.iter().any(|(key, _)| {
                matches!(
                    RecordKey::decode(key),
                    Some(RecordKey::Declared { .. } | RecordKey::Seal(_))
                )
            }),
            other => matches!(other, Self::HourPassed | Self::NodeJoined { .. }),
        }
    }
}

impl AwayDomains {
    /// The record of `domain`, unless it has been released.
    pub(crate) fn absence(&self, domain: &str) -> Option<Absence> {
        self.get(domain).filter(|absence| {
            absence.hold_ms != RELEASED_HOLD_MS
                || self.get(&RecordKey::Released(domain).encode()).is_none()
        })
    }

    /// The entry that makes `domain` away, whether or not it has been released before.
    pub(crate) fn entry(domain: &DomainKey, hold_ms: u32) -> AwayEntry {
        (
            domain.clone(),
            hold_ms + u32::from(hold_ms == RELEASED_HOLD_MS),
        )
    }

    /// For how many more hours `domain` counts as a server's. Zero if it does not.
    pub(crate) fn server_hours(&self, domain: &str) -> u32 {
        let mark = self.get(&RecordKey::Server(domain).encode());
        mark.map_or(0, |mark| mark.hold_ms)
    }

    /// The marks of servers' domains, by their keys.
    pub(crate) fn server_marks(&self) -> impl Iterator<Item = (&DomainKey, Absence)> {
        self.starting_with(RecordKey::all_servers())
    }

    /// The entry that sets [`Self::server_hours`]. `None` if the domain is too long for a key.
    pub(crate) fn server_entry(domain: &DomainKey, hours: u32) -> Option<AwayEntry> {
        Some((RecordKey::Server(domain.as_str()).mark()?, hours))
    }

    /// The names that `node` declares or has declared, with their marks.
    pub(crate) fn declarations(&self, node: &str) -> Vec<(DomainKey, Absence)> {
        let prefix = RecordKey::all_declared_by(node);
        let name = |key: &DomainKey| DomainKey::read(declared_name(key)?);
        let marks = self.starting_with(&prefix);
        marks
            .filter_map(|(key, mark)| Some((name(key)?, mark)))
            .collect()
    }

    /// The entry that sets one of [`Self::declarations`]. `None` if the name is too long for a key.
    pub(crate) fn declaration_entry(node: &str, name: &DomainKey, value: u32) -> Option<AwayEntry> {
        let name = name.as_str();
        Some((RecordKey::Declared { node, name }.mark()?, value))
    }

    /// The mark that authenticates the declarations of `node`.
    pub(crate) fn seal(&self, node: &str) -> Option<Absence> {
        self.get(&RecordKey::Seal(node).encode())
    }

    /// The entry that sets [`Self::seal`].
    pub(crate) fn seal_entry(node: &str, value: u32) -> Option<AwayEntry> {
        Some((RecordKey::Seal(node).mark()?, value))
    }

    /// The node and the value of each declaration without a seal, also of former members.
    pub(crate) fn unsealed_declarations(&self) -> impl Iterator<Item = (&str, u32)> {
        let mut sealed = None;
        self.starting_with(RecordKey::all_declared())
            .filter_map(move |(key, mark)| {
                let RecordKey::Declared { node, .. } = RecordKey::decode(key)? else {
                    return None;
                };
                if sealed != Some(node) && self.seal(node).is_none() {
                    return Some((node, mark.hold_ms));
                }
                sealed = Some(node);
                None
            })
    }

    /// The entries that release `domain`. Empty if it is not away.
    pub(crate) fn release_entries(&self, domain: &DomainKey) -> Vec<AwayEntry> {
        let mark = (self.absence(domain.as_str()))
            .and_then(|_| RecordKey::Released(domain.as_str()).mark());
        mark.map_or_else(Vec::new, |mark| {
            vec![(mark, 0), (domain.clone(), RELEASED_HOLD_MS)]
        })
    }
}

fn declared_name(key: &DomainKey) -> Option<&str> {
    match RecordKey::decode(key)? {
        RecordKey::Declared { name, .. } => Some(name),
        _ => None,
    }
}
