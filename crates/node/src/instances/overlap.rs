//! Keeps the responses to an older instance's untagged requests away from a newer instance
//! (contract B2). No I/O.
//!
//! Untagged responses go to the oldest instance. When that leaves, they reach one that did not send
//! the request. Only the older instance's report proves this, because a newer connection may be the
//! same component, reconnecting after its node died.

use std::time::Duration;

use switchyard_listener::system::HashSet;
use tokio::time::Instant;

/// The older instance sent its untagged requests before the overlap began. They are assumed to have
/// their responses within this time.
const DURATION: Duration = Duration::from_secs(600);
const MAX_IDS: usize = 4096;

/// The hashed ids of an instance's open requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OpenIds {
    Known(Vec<u64>),
    /// There are too many to list.
    Any,
}

impl OpenIds {
    const START: &str = "<open-requests ids='";
    const END: &str = "'/>";

    /// Encodes the ids for another node. The element is not a stanza, so no client can send it.
    pub(crate) fn to_xml(&self) -> String {
        let ids = match self {
            Self::Known(ids) => ids.iter().map(|it| format!("{it:x}")).collect(),
            Self::Any => vec!["*".to_owned()],
        };
        [Self::START, &ids.join(" "), Self::END].concat()
    }

    pub(crate) fn from_xml(xml: &[u8]) -> Option<Self> {
        let ids = xml.strip_prefix(Self::START.as_bytes())?;
        let ids = str::from_utf8(ids).ok()?.strip_suffix(Self::END)?;
        let ids = ids.split_whitespace().map(|it| u64::from_str_radix(it, 16));
        Some(ids.collect::<Result<_, _>>().map_or(Self::Any, Self::Known))
    }
}

/// The state of an instance that connected while an older one existed.
#[derive(Debug)]
pub(super) struct InstanceOverlap {
    until: Instant,
    /// The ids that it has sent without a tag.
    own: HashSet<u64>,
    /// The ids that departed instances left open. `None`: any id.
    taken: Option<HashSet<u64>>,
}

impl InstanceOverlap {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            until: now + DURATION,
            own: HashSet::default(),
            taken: Some(HashSet::default()),
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.until <= now
    }

    /// Records the ids that another instance left open when it ended.
    pub(super) fn avoid(&mut self, ids: &OpenIds) {
        match (&mut self.taken, ids) {
            (Some(taken), OpenIds::Known(ids)) if taken.len() < MAX_IDS => taken.extend(ids),
            _ => self.taken = None,
        }
    }

    /// Records a request of the instance while it is alone. False if the request needs a tag
    /// nevertheless.
    pub(super) fn claim(&mut self, id: u64) -> bool {
        let is_free = self.taken.as_ref().is_some_and(|it| !it.contains(&id));
        if is_free && self.own.len() < MAX_IDS {
            self.own.insert(id);
        }
        is_free && self.own.contains(&id)
    }

    /// Whether an untagged response with this id is known to be for a departed instance.
    pub(super) fn is_foreign(&self, id: u64) -> bool {
        self.taken.as_ref().is_none_or(|it| it.contains(&id)) && !self.own.contains(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_b2_an_id_is_untagged_only_if_its_response_cannot_be_anothers() {
        let mut overlap = InstanceOverlap::new(Instant::now());
        assert!(!overlap.is_foreign(1), "nobody has reported it");
        let left = OpenIds::Known(vec![1, u64::MAX]);
        overlap.avoid(&OpenIds::from_xml(left.to_xml().as_bytes()).unwrap());
        let claimed: Vec<_> = (0..5000).filter(|id| overlap.claim(*id)).collect();
        assert_eq!((claimed.len(), &claimed[..2]), (MAX_IDS, &[0, 2][..]));
        assert!((0..5000).all(|id| overlap.is_foreign(id) == (id == 1)));
        overlap.avoid(&OpenIds::from_xml(OpenIds::Any.to_xml().as_bytes()).unwrap());
        assert!(!overlap.claim(0) && !overlap.is_foreign(0) && overlap.is_foreign(4999));
        assert_eq!(OpenIds::from_xml(b"<message/>"), None);
    }
}
