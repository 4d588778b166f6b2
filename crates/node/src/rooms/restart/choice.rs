//! Decides where a starting node gets its record. No I/O.
//!
//! A file misses the leaves that the cluster saw after it was written. If a majority of the voters
//! has one, then every quorum has lost a member by the time of the newest, so that one is safe.
//! Clocks cannot order files of the same revision, so those are merged.

use std::time::Duration;

use switchyard_listener::internal::system::{HashMap, HashSet};
use switchyard_registry::NodeId;

use crate::rooms::proto::{Change, OfferResponse, SavedRecord};

/// After a longer stop the joins end, because many of their users have left unnoticed.
const MAX_STOP: Duration = Duration::from_secs(3600);

/// Orders saved records: the registry revision, then the wall clock in microseconds.
pub(super) type SavePoint = (u64, u64);

/// What a member has to offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Offer {
    /// It does not respond.
    Unknown,
    /// It has lost its file, or is new.
    Nothing,
    /// It runs a release that makes no offers, and sends any record unasked.
    Unsupported,
    Saved(SavePoint),
    /// The record that is in force, with the position of its latest change.
    Current(u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct MemberOffer {
    pub(super) id: NodeId,
    pub(super) is_voter: bool,
    pub(super) offer: Offer,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The record of this member, up to this position.
    Member(NodeId, u64),
    OwnFile,
    /// Another member is about to restore its file, or may still start.
    Pending,
    Nowhere,
}

/// `members` includes the node `own`.
pub(super) fn choose(own: NodeId, members: &[MemberOffer]) -> Source {
    let (mut newest, mut saved_voters) = (None, 0);
    for member in members {
        match member.offer {
            Offer::Current(head) => return Source::Member(member.id, head),
            Offer::Saved(point) => {
                newest = newest.max(Some((point, member.id)));
                saved_voters += usize::from(member.is_voter);
            }
            Offer::Unknown | Offer::Nothing | Offer::Unsupported => {}
        }
    }
    let voters = members.iter().filter(|it| it.is_voter).count();
    match newest.filter(|_| saved_voters * 2 > voters) {
        Some((_, id)) if id == own => Source::OwnFile,
        Some(_) => Source::Pending,
        None if members.iter().any(|it| it.offer == Offer::Unknown) => Source::Pending,
        None => Source::Nowhere,
    }
}

/// Whether a majority of the voters has a file, or has yet to say so. A node that has joined can
/// then expect a record, even if its peers are slow.
pub(super) fn expects_record(members: &[MemberOffer]) -> bool {
    let voters = || members.iter().filter(|member| member.is_voter);
    let is_majority = |counts: fn(Offer) -> bool| {
        voters().filter(|voter| counts(voter.offer)).count() * 2 > voters().count()
    };
    is_majority(|offer| matches!(offer, Offer::Saved(_) | Offer::Current(_)))
        || !is_majority(|offer| offer != Offer::Unknown)
}

/// Whether the record is gone, and not merely late. Otherwise the joins in a file may be in force.
pub(super) fn is_lost(members: &[MemberOffer]) -> bool {
    let may_have_it =
        |member: &MemberOffer| matches!(member.offer, Offer::Current(_) | Offer::Unsupported);
    !expects_record(members) && !members.iter().any(may_have_it)
}

/// Whether the nodes with a file were all stopped too long before the wall clock `time`. The file of
/// a crashed node may be old only because nobody has joined or left.
pub(super) fn is_too_old<'a>(offers: impl Iterator<Item = &'a OfferResponse>, time: u64) -> bool {
    let mut files = offers.filter(|offer| offer.time > 0);
    files.all(|file| {
        !file.was_running && Duration::from_micros(time.saturating_sub(file.time)) > MAX_STOP
    })
}

/// Keeps only the last change of each join.
pub(super) fn latest_changes(mut changes: Vec<Change>) -> Vec<Change> {
    let mut seen = HashSet::default();
    changes.reverse();
    changes.retain(|change| seen.insert((change.time, change.first_node)));
    changes.reverse();
    changes
}

/// What `files` add to a record of `revision`. Of older ones, only the ends count. The newest file
/// must be last, because a record remembers only the latest ends.
pub(super) fn combine(mut files: Vec<SavedRecord>, revision: u64) -> impl Iterator<Item = Change> {
    // The files are mostly equal, and routing waits while they are merged.
    if let Some((newest, others @ [_, ..])) = files.split_last_mut() {
        let id = |change: &Change| (change.time, change.first_node);
        let known: HashMap<_, _> = newest
            .changes
            .iter()
            .map(|change| (id(change), change))
            .collect();
        for other in others {
            other
                .changes
                .retain(|change| known.get(&id(change)) != Some(&change));
        }
    }
    let changes = files.iter().flat_map(|file| &file.changes);
    let ends = changes.filter(|change| change.join.is_none());
    let ended: HashSet<_> = ends.map(|end| (end.time, end.first_node)).collect();
    files.into_iter().flat_map(move |mut file| {
        file.changes.retain(|change| {
            change.join.is_none()
                || file.revision >= revision && !ended.contains(&(change.time, change.first_node))
        });
        file.changes
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_j4_only_a_graceful_stop_of_all_nodes_ages_the_record() {
        const MINUTE: u64 = 60_000_000;
        for (files, expected) in [
            (&[(61, false), (500, false)][..], true),
            (&[(59, false), (500, false)], false),
            (&[(500, true)], false),
            (&[(61, false), (500, true)], false),
        ] {
            let offers = Vec::from_iter(files.iter().map(|(age, was_running)| OfferResponse {
                time: (1000 - age) * MINUTE,
                was_running: *was_running,
                ..OfferResponse::default()
            }));
            assert_eq!(
                is_too_old(offers.iter(), 1000 * MINUTE),
                expected,
                "{files:?}"
            );
        }
    }

    #[test]
    fn contract_j4_any_file_ends_a_join_but_an_older_one_adds_none() {
        let file = |revision, changes: &[(u64, bool)]| SavedRecord {
            revision,
            changes: Vec::from_iter(changes.iter().map(|(time, is_join)| Change {
                time: *time,
                join: is_join.then(Default::default),
                ..Change::default()
            })),
            ..SavedRecord::default()
        };
        let files = vec![
            file(6, &[(1, true), (2, false)]),
            file(7, &[(3, true), (4, false), (5, true)]),
            file(7, &[(2, true), (4, true), (5, false), (6, true)]),
        ];
        let joins = combine(files, 7).filter_map(|change| change.join.map(|_| change.time));
        assert_eq!(Vec::from_iter(joins), [3, 6]);
    }

    /// Nodes after the third are learners.
    fn members(offers: &[Offer]) -> Vec<MemberOffer> {
        let members = offers.iter().zip(0..).map(|(offer, id)| MemberOffer {
            id: NodeId(id),
            is_voter: id < 3,
            offer: *offer,
        });
        members.collect()
    }

    #[test]
    fn contract_j4_a_record_is_lost_only_if_a_majority_knows_of_none() {
        use Offer::{Current, Nothing, Saved, Unknown, Unsupported};
        for (others, expected) in [
            ([Nothing, Nothing], true),
            ([Nothing, Unknown], true),
            ([Unknown, Unknown], false),
            ([Nothing, Unsupported], false),
            ([Nothing, Current(5)], false),
            ([Nothing, Saved((8, 1))], false),
        ] {
            let members = members(&[Saved((7, 1)), others[0], others[1]]);
            assert_eq!(is_lost(&members), expected, "{others:?}");
        }
    }

    #[test]
    fn contract_j4_only_the_newest_file_of_a_majority_is_restored() {
        use Offer::{Current, Nothing, Saved, Unknown};
        // The revision counts before the clock.
        let (old, new) = (Saved((7, 900)), Saved((8, 100)));
        for (offers, expected) in [
            (&[old][..], Source::OwnFile),
            (&[Nothing], Source::Nowhere),
            (&[new, old, Unknown], Source::OwnFile),
            (&[new, Nothing, old], Source::OwnFile),
            (&[old, new, Unknown], Source::Pending),
            (&[Nothing, new, old], Source::Pending),
            (&[new, Nothing, Unknown], Source::Pending),
            (&[new, Nothing, Nothing], Source::Nowhere),
            (&[new, Nothing, Nothing, old], Source::Nowhere),
            (&[new, old, Current(5)], Source::Member(NodeId(2), 5)),
        ] {
            assert_eq!(choose(NodeId(0), &members(offers)), expected, "{offers:?}");
        }
    }

    /// Three nodes stop, crash and start at random, and time passes. A restored record must be
    /// from after the last moment with a quorum, and must exist if no node has crashed.
    #[test]
    fn contract_j4_a_restored_record_has_missed_nothing_that_a_quorum_saw() {
        let mut restores = 0;
        for seed in 0..500 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let may_crash = rng.bool();
            // Whether each node runs, and its record. The revision counts the steps with a quorum.
            let (mut nodes, mut revision) = ([(true, Offer::Current(0)); 3], 0);
            for time in 0..60 {
                let (is_up, offer) = &mut nodes[rng.usize(..3)];
                *offer = match *offer {
                    _ if *is_up && may_crash && rng.u8(..4) == 0 => Offer::Nothing,
                    Offer::Current(seen) => Offer::Saved((seen, time)),
                    kept => kept,
                };
                *is_up = !*is_up;
                let has_quorum = nodes.iter().filter(|it| it.0).count() >= 2;
                for own in [0, 1, 2, 0, 1, 2] {
                    let members = nodes.iter().zip(0..).map(|(it, id)| MemberOffer {
                        id: NodeId(id),
                        is_voter: true,
                        offer: if it.0 { it.1 } else { Offer::Unknown },
                    });
                    let source = choose(NodeId(own as u64), &members.collect::<Vec<_>>());
                    nodes[own].1 = match (nodes[own], source) {
                        ((false, _) | (_, Offer::Current(_)), _) => continue,
                        (_, Source::Member(_, seen)) => Offer::Current(seen),
                        ((_, Offer::Saved((seen, _))), Source::OwnFile) => {
                            assert_eq!(seen, revision, "seed {seed}");
                            restores += 1;
                            Offer::Current(seen)
                        }
                        _ => continue,
                    };
                }
                revision += u64::from(has_quorum);
                for (_, offer) in nodes.iter_mut().filter(|it| it.0 && has_quorum) {
                    let has_record = matches!(offer, Offer::Current(_));
                    assert!(has_record || may_crash, "seed {seed}");
                    *offer = Offer::Current(revision);
                }
            }
        }
        assert!(restores > 500, "{restores}");
    }
}
