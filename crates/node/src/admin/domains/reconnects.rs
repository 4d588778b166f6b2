//! Counts the reconnects of a domain. No I/O.

use switchyard_registry::{Incarnation, RegistrationId};

/// Counts connections that replace an earlier one. An additional replica is not a reconnect.
#[derive(Default)]
pub(super) struct ReconnectCounter {
    /// Sorted.
    present: Vec<(Incarnation, RegistrationId)>,
    unreplaced: usize,
    pub(super) count: u64,
}

impl ReconnectCounter {
    pub(super) fn observe(&mut self, mut present: Vec<(Incarnation, RegistrationId)>) {
        present.sort_unstable();
        let retained = present
            .iter()
            .filter(|id| self.present.binary_search(id).is_ok())
            .count();
        self.unreplaced += self.present.len() - retained;
        let replaced = self.unreplaced.min(present.len() - retained);
        self.unreplaced -= replaced;
        self.count += replaced as u64;
        self.present = present;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_that_replaces_another_is_a_reconnect() {
        let mut reconnects = ReconnectCounter::default();
        let steps: [(&[u64], u64); 7] = [
            (&[], 0),
            (&[1], 0),
            (&[1, 2], 0),
            (&[2], 0),
            (&[2, 3], 1),
            (&[4, 5], 3),
            (&[4, 5, 6], 3),
        ];
        for (present, expected) in steps {
            reconnects.observe(
                present
                    .iter()
                    .map(|id| (Incarnation(1), RegistrationId(*id)))
                    .collect(),
            );
            assert_eq!(reconnects.count, expected, "{present:?}");
        }
    }
}
