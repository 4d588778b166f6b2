//! Sorts the bounces of a round into classes, and finds the event that explains each. No I/O.

use std::ops::RangeInclusive;

/// A receiver that is away for less than this, in milliseconds, is well within every listener's `hold`.
const LONG_ABSENCE: u64 = 1000;
/// Every queue holds far more than this many of the siege's stanzas.
const BACKLOG: usize = 1000;

/// The kind of a bounce, by its condition and text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    Denied,
    UnknownDomain,
    Overloaded,
    Away,
    ComponentLost,
    Unacknowledged,
    PeerGone,
    PeerUnreachable,
    NoQuorum,
    Uncertain,
    /// Any other condition or text. Nothing in a siege explains it.
    Other,
}

/// What happened between the sending of a stanza and its bounce.
#[derive(Debug, Clone, Default)]
pub(crate) struct Circumstances {
    pub(crate) is_spam: bool,
    /// The receiver had not connected in this round when it was sent.
    pub(crate) is_early: bool,
    /// When connections of the receiver were gone.
    pub(crate) absences: Vec<RangeInclusive<u64>>,
    pub(crate) has_node_failed: bool,
    pub(crate) has_node_restarted: bool,
    /// Stanzas that were in flight in the whole cluster.
    pub(crate) backlog: usize,
}

impl Class {
    pub(crate) fn of(error: &str) -> Self {
        const TIMEOUT: &str = "<remote-server-timeout";
        let classes = [
            (Self::Denied, "<not-allowed", "does not accept"),
            (Self::UnknownDomain, "<remote-server-not-found", ""),
            (Self::Overloaded, "<resource-constraint", "too slowly"),
            (Self::Away, TIMEOUT, "not connected at the moment"),
            (Self::ComponentLost, TIMEOUT, "component disconnected"),
            (Self::Unacknowledged, TIMEOUT, "receiver acknowledged"),
            (Self::PeerGone, TIMEOUT, "node went away"),
            (Self::PeerUnreachable, TIMEOUT, "node cannot be reached"),
            (Self::NoQuorum, TIMEOUT, "no cluster quorum"),
            (Self::Uncertain, TIMEOUT, "may not have been delivered"),
        ];
        let mut classes = classes.into_iter();
        classes
            .find(|(_, condition, text)| error.contains(condition) && error.contains(text))
            .map_or(Self::Other, |it| it.0)
    }

    /// Whether the receiver's connection ended with the stanza.
    pub(crate) const fn is_unconfirmed(self) -> bool {
        matches!(self, Self::ComponentLost | Self::Unacknowledged)
    }

    /// The event that explains a bounce of this class, if there was one.
    pub(crate) fn cause(self, it: &Circumstances) -> Option<&'static str> {
        let mut lengths = it.absences.iter().map(|it| it.end() - it.start());
        let was_long_away = lengths.any(|it| it >= LONG_ABSENCE);
        let early = (it.is_early, "receiver not yet connected");
        let failure = (it.has_node_failed, "node or link failure");
        let restart = (it.has_node_restarted, "node restart");
        let causes: &[_] = match self {
            Self::Denied => &[(it.is_spam, "access rule")],
            Self::UnknownDomain => &[early],
            Self::Overloaded => &[(it.backlog >= BACKLOG, "full queue")],
            Self::Away => &[early, failure, (was_long_away, "receiver stayed away")],
            Self::ComponentLost | Self::Unacknowledged => {
                &[failure, (!it.absences.is_empty(), "receiver disconnected")]
            }
            Self::PeerGone | Self::PeerUnreachable => &[failure, restart],
            Self::NoQuorum | Self::Uncertain => &[failure],
            Self::Other => &[],
        };
        causes.iter().find(|it| it.0).map(|it| it.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_needs_its_condition_and_its_text() {
        let text = "<text>the component is not connected at the moment</text>";
        let of = |condition| Class::of(&format!("<{condition}/>{text}"));
        assert_eq!(of("remote-server-timeout"), Class::Away);
        assert_eq!(of("bad-request"), Class::Other);
    }

    #[test]
    fn only_a_matching_event_explains_a_bounce() {
        let absent = |length| Circumstances {
            absences: vec![0..=length],
            ..Circumstances::default()
        };
        let failed = Circumstances {
            has_node_failed: true,
            ..Circumstances::default()
        };
        let backlog = Circumstances {
            backlog: BACKLOG,
            ..Circumstances::default()
        };
        for (class, explains, does_not) in [
            (Class::Away, &absent(LONG_ABSENCE), &absent(20)),
            (Class::ComponentLost, &absent(20), &backlog),
            (Class::PeerGone, &failed, &absent(LONG_ABSENCE)),
            (Class::Overloaded, &backlog, &failed),
        ] {
            assert!(class.cause(explains).is_some(), "{class:?}");
            assert_eq!(class.cause(does_not), None, "{class:?}");
        }
        for class in [Class::Denied, Class::UnknownDomain, Class::Other] {
            assert_eq!(class.cause(&failed), None, "{class:?}");
        }
    }
}
