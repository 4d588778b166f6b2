//! Records about domains that are stored as [away](AwayDomains) entries, under keys that are not
//! domains. Every release replicates, saves and ages them alike, and older ones never read them.

use super::away::{Absence, AwayDomains};
use super::command::TableCommand;
use crate::DomainKey;

/// `server/DOMAIN`: an uplink's server has sent from the domain. The value is the number of hours
/// for which that still counts.
const SERVER: &str = "server/";
/// `released/DOMAIN`: the domain's own entry is void while it has [`RELEASED_HOLD_MS`].
const RELEASED: &str = "released/";
/// `declared/NODE/NAME`: what that node's configuration declares for the name (contract L6).
const DECLARED: &str = "declared/";
/// The next departure overwrites it. Older releases still treat the domain as away, and bounce its
/// stanzas at once.
const RELEASED_HOLD_MS: u32 = 1;

/// One entry of a [`TableCommand::Expected`].
pub(crate) type AwayEntry = (DomainKey, u32);

impl TableCommand {
    /// Whether it changes or ages [`AwayDomains::declarations`].
    pub(crate) fn affects_declarations(&self) -> bool {
        match self {
            Self::Expected(entries) => entries
                .iter()
                .any(|(key, _)| key.as_str().starts_with(DECLARED)),
            other => matches!(other, Self::HourPassed),
        }
    }
}

impl AwayDomains {
    /// The record of `domain`, unless it has been released.
    pub(crate) fn absence(&self, domain: &str) -> Option<Absence> {
        self.get(domain).filter(|it| {
            it.hold_ms != RELEASED_HOLD_MS || self.get(&format!("{RELEASED}{domain}")).is_none()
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
        let mark = self.get(&format!("{SERVER}{domain}"));
        mark.map_or(0, |it| it.hold_ms)
    }

    /// The marks of servers' domains, by their keys.
    pub(crate) fn server_marks(&self) -> impl Iterator<Item = (&DomainKey, Absence)> {
        self.starting_with(SERVER)
    }

    /// The entry that sets [`Self::server_hours`]. `None` if the domain is too long for a key.
    pub(crate) fn server_entry(domain: &DomainKey, hours: u32) -> Option<AwayEntry> {
        Some((DomainKey::read(&format!("{SERVER}{domain}"))?, hours))
    }

    /// The names that `node` declares or has declared, with their marks.
    pub(crate) fn declarations(&self, node: &str) -> Vec<(DomainKey, Absence)> {
        let prefix = format!("{DECLARED}{node}/");
        let name = |key: &DomainKey| DomainKey::read(key.as_str().strip_prefix(&prefix)?);
        let marks = self.starting_with(&prefix);
        marks
            .filter_map(|(key, mark)| Some((name(key)?, mark)))
            .collect()
    }

    /// The entry that sets one of [`Self::declarations`]. `None` if the name is too long for a key.
    pub(crate) fn declaration_entry(node: &str, name: &DomainKey, value: u32) -> Option<AwayEntry> {
        Some((DomainKey::read(&format!("{DECLARED}{node}/{name}"))?, value))
    }

    /// The entries that release `domain`. Empty if it is not away.
    pub(crate) fn release_entries(&self, domain: &DomainKey) -> Vec<AwayEntry> {
        let mark = (self.absence(domain.as_str()))
            .and_then(|_| DomainKey::read(&format!("{RELEASED}{domain}")));
        mark.map_or_else(Vec::new, |mark| {
            vec![(mark, 0), (domain.clone(), RELEASED_HOLD_MS)]
        })
    }
}
