//! The iq requests of one instance that await a response (contract B2, B5).

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::router::balance::{Tag, is_response};
use crate::stanzas::stanzas_in;

/// Only a drain needs the list of requests. Responses are routed by their tags, so these bounds lose none.
const MAX_REQUESTS: usize = 1024;
const EXPIRY: Duration = Duration::from_secs(120);
/// How long a request that is not in the list counts as outstanding.
const UNTRACKED: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// One for each domain of the instance that has sent a tagged request.
    tags: Vec<Tag>,
    /// The hash of each original id, with its expiry, oldest first.
    open: VecDeque<(u64, Instant)>,
    untracked_until: Option<Instant>,
}

impl Requests {
    /// Records a request. A sole instance has no `tag`, and its responses are not inspected.
    pub(crate) fn sent(&mut self, tag: Option<Tag>, id: &[u8], now: Instant) {
        let new = tag.filter(|it| !self.tags.contains(it));
        self.tags.extend(new);
        while self
            .open
            .pop_front_if(|(_, expiry)| *expiry <= now)
            .is_some()
        {}
        if tag.is_some() && self.open.len() < MAX_REQUESTS {
            self.open.push_back((digest(id), now + EXPIRY));
        } else {
            self.untracked_until = Some(now + UNTRACKED);
        }
    }

    /// `stanzas` with the original ids in the responses to this instance. `None` if there are no such responses.
    pub(crate) fn restore_ids(&mut self, stanzas: &[u8]) -> Option<Bytes> {
        if self.tags.is_empty() || !Tag::may_be_in(stanzas) {
            return None;
        }
        let mut restored = None;
        for stanza in stanzas_in(stanzas) {
            if is_response(stanzas, &stanza)
                && Tag::of(stanzas, &stanza).is_some_and(|it| self.tags.contains(&it))
                && let Some(id) =
                    Tag::remove(restored.get_or_insert_with(|| stanzas.to_vec()), &stanza)
                        .map(digest)
                && let Some(index) = self.open.iter().position(|(open, _)| *open == id)
            {
                self.open.remove(index);
            }
        }
        restored.map(Bytes::from)
    }

    pub(crate) fn are_outstanding(&self, now: Instant) -> bool {
        self.untracked_until
            .max(self.open.back().map(|(_, expiry)| *expiry))
            > Some(now)
    }
}

fn digest(id: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(id)
}

#[cfg(test)]
mod tests {
    use switchyard_listener::Domain;
    use switchyard_registry::{NodeId, RegistrationId};

    use super::*;

    #[test]
    fn contract_b2_unanswered_requests_are_bounded_and_expire() {
        let tag = Some(Tag::new(
            &Domain::prepare("a.test").unwrap(),
            NodeId(1),
            RegistrationId(1),
        ));
        let (mut requests, now) = (Requests::default(), Instant::now());
        (0..5000_u32).for_each(|id| requests.sent(tag, &id.to_be_bytes(), now));
        assert_eq!(
            (requests.open.len(), requests.tags.len()),
            (MAX_REQUESTS, 1)
        );
        assert!(requests.are_outstanding(now + UNTRACKED));
        assert!(!requests.are_outstanding(now + EXPIRY));
        requests.sent(tag, b"new", now + EXPIRY);
        assert_eq!(requests.open.len(), 1);
    }
}
