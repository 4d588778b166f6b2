//! Decides whether a room at a new instance has kept its protection (contract J6).

use tokio::time::Instant;

use crate::rooms::join::JoinId;
use crate::rooms::presence::{PasswordUse, Protection, ProtectionReport};

/// The check of one protected room at one stream. It lasts while joins are replayed to that room.
pub(crate) struct RoomCheck {
    expected: Protection,
    /// The number of those joins.
    pub(super) replays: usize,
    /// The joins whose acceptance waits for the verdict.
    pub(crate) waiting: Vec<JoinId>,
    /// A replayed join has found the room empty.
    was_empty: bool,
    /// The room has behaved like a new or open one.
    is_suspicious: bool,
    has_asked_ahead: bool,
    stage: CheckStage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckStage {
    /// The room is not asked, or is asked ahead of the joins, when it may not exist yet.
    Open,
    /// The room has accepted a join, and must list its features by this time.
    Asked(Instant),
    Kept,
    Lost,
}

/// How a room has accepted a join.
pub(crate) struct Acceptance {
    pub(crate) is_created: bool,
    /// The room has listed no other occupant.
    pub(crate) is_alone: bool,
    pub(crate) is_moderator: bool,
    /// The room has given the user no affiliation.
    pub(crate) is_outsider: bool,
    pub(crate) has_password: bool,
}

impl RoomCheck {
    pub(super) const fn new(expected: Protection) -> Self {
        Self {
            expected,
            replays: 0,
            waiting: Vec::new(),
            was_empty: false,
            is_suspicious: false,
            has_asked_ahead: false,
            stage: CheckStage::Open,
        }
    }

    /// Whether to ask the room for its features ahead of the next join. If it has kept them, its
    /// responses to the joins need not wait.
    pub(crate) const fn asks_ahead(&mut self) -> bool {
        self.expected.is_advertised && !std::mem::replace(&mut self.has_asked_ahead, true)
    }

    /// Returns whether the room must be asked for its features, which are then due by `deadline`.
    pub(crate) fn accepted(&mut self, how: &Acceptance, deadline: Instant) -> bool {
        self.was_empty |= how.is_alone;
        let needs_password = match self.expected.password {
            PasswordUse::None => false,
            // One user's needless password must not cost the others a room that never went away.
            PasswordUse::Offered => self.was_empty,
            PasswordUse::Required => true,
        };
        // Neither jabber-muc nor biboumi always sends status 201.
        let looks_new = how.is_alone && how.is_moderator;
        // IRC admits invited users without an affiliation, so only an empty room counts.
        let needs_membership = self.expected.is_members_only && self.was_empty;
        self.is_suspicious |=
            looks_new || needs_password && !how.has_password || needs_membership && how.is_outsider;
        if how.is_created {
            self.stage = CheckStage::Lost;
        }
        let asks =
            self.stage == CheckStage::Open && (self.is_suspicious || self.expected.is_advertised);
        if asks {
            self.stage = CheckStage::Asked(deadline);
        }
        asks
    }

    /// The room has refused a join for lack of a password or of membership.
    pub(crate) fn refused(&mut self, report: ProtectionReport) {
        let shown = Protection::default().with_report(report);
        if shown.covers(self.expected) && self.stage != CheckStage::Lost {
            self.stage = CheckStage::Kept;
        }
    }

    /// The room has listed its `features`, or has responded with an error.
    pub(crate) fn responded(&mut self, features: Option<ProtectionReport>) {
        let actual = features.and_then(|features| self.expected.with_features(features));
        self.stage = match (
            self.stage,
            actual.map(|actual| actual.covers(self.expected)),
        ) {
            (CheckStage::Open | CheckStage::Asked(_), Some(true)) => CheckStage::Kept,
            (CheckStage::Asked(_), None) if !self.is_suspicious => CheckStage::Kept,
            (CheckStage::Asked(_), _) => CheckStage::Lost,
            (stage, _) => stage,
        };
    }

    /// Whether the accepted joins may stay. `None` while that is undecided.
    pub(crate) fn verdict(&self, now: Instant) -> Option<bool> {
        match self.stage {
            CheckStage::Open | CheckStage::Kept => Some(true),
            CheckStage::Asked(deadline) if now < deadline => None,
            CheckStage::Asked(_) | CheckStage::Lost => Some(false),
        }
    }

    pub(crate) fn is_kept(&self) -> bool {
        self.stage == CheckStage::Kept
    }
}
