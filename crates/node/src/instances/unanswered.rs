//! The iq requests that an instance has received and not responded to (contract B5). No I/O.

use std::collections::VecDeque;
use std::hash::Hasher;
use std::time::Duration;

use fnv::FnvHasher;
use switchyard_listener::xml::unescape_attribute;
use switchyard_listener::{Delivery, Span, Stanza, jid};
use tokio::time::Instant;

/// A request that an instance ignores must not delay its drain for ever.
const EXPIRY: Duration = Duration::from_secs(120);
/// Above this size, the oldest requests are forgotten.
const MAX_BYTES: usize = 1024 * 1024;
const IDLE_CAPACITY: usize = 4;

#[derive(Debug, Default)]
pub(super) struct UnansweredRequests {
    /// Oldest first.
    requests: VecDeque<UnansweredRequest>,
    size: usize,
}

#[derive(Debug)]
struct UnansweredRequest {
    id: u64,
    /// The request without its payload, starting with `from`.
    xml: Box<[u8]>,
    from_len: usize,
    expires: Instant,
    has_failed: bool,
}

impl UnansweredRequest {
    const START: &[u8] = b"<iq type='get' from=";

    fn from(&self) -> &[u8] {
        &self.xml[Self::START.len() + 1..][..self.from_len]
    }

    fn size(&self) -> usize {
        self.xml.len() + size_of::<Self>()
    }
}

impl UnansweredRequests {
    pub(super) fn insert(&mut self, bytes: &[u8], stanza: &Stanza, now: Instant) {
        let quoted = |span: Option<Span>| {
            span.and_then(|it| bytes.get((it.start as usize).checked_sub(1)?..=it.end as usize))
        };
        let [Some(from), Some(to), Some(id)] = [stanza.from, stanza.to, stanza.id].map(quoted)
        else {
            return;
        };
        let xml = [
            UnansweredRequest::START,
            from,
            b" to=",
            to,
            b" id=",
            id,
            b"/>",
        ]
        .concat();
        let request = UnansweredRequest {
            id: digest(&id[1..id.len() - 1]),
            xml: xml.into(),
            from_len: from.len() - 2,
            expires: now + EXPIRY,
            has_failed: false,
        };
        if request.size() <= MAX_BYTES / 16 {
            self.size += request.size();
            self.requests.push_back(request);
        }
        self.expire(now);
    }

    /// Removes the request of `requester` that has the id of `stanza`. True if it has already been
    /// bounced.
    pub(super) fn remove(&mut self, bytes: &[u8], stanza: &Stanza, requester: &[u8]) -> bool {
        let Some(id) = stanza.id.filter(|_| !self.requests.is_empty()) else {
            return false;
        };
        let id = digest(id.of(bytes));
        let candidates = || self.requests.iter().enumerate().filter(|it| it.1.id == id);
        // A component may normalise the address.
        let found = candidates()
            .find(|it| it.1.from() == requester)
            .or_else(|| {
                let bare = jid::bare_prepared(requester).ok()?;
                candidates().find(|it| jid::bare_prepared(it.1.from()).is_ok_and(|it| it == bare))
            });
        let Some(request) = found.map(|it| it.0).and_then(|it| self.requests.remove(it)) else {
            return false;
        };
        self.size -= request.size();
        if self.requests.is_empty() {
            self.requests.shrink_to(IDLE_CAPACITY);
        }
        request.has_failed
    }

    pub(super) fn is_empty(&mut self, now: Instant) -> bool {
        self.expire(now);
        self.requests.is_empty()
    }

    /// Marks all requests as failed. Returns those that were not yet, for the caller to bounce.
    pub(super) fn fail(&mut self) -> Delivery {
        let (mut xml, mut count) = (Vec::new(), 0);
        for request in self.requests.iter_mut().filter(|it| !it.has_failed) {
            request.has_failed = true;
            xml.extend_from_slice(&request.xml);
            count += 1;
        }
        Delivery::reply(xml.into(), count)
    }

    fn expire(&mut self, now: Instant) {
        while let Some(oldest) =
            (self.requests).pop_front_if(|it| it.expires <= now || self.size > MAX_BYTES)
        {
            self.size -= oldest.size();
        }
    }
}

/// A hash of an id as written. It is the same for every spelling, because the other side may escape
/// the id differently.
pub(super) fn digest(id: &[u8]) -> u64 {
    let mut hasher = FnvHasher::default();
    for byte in unescape_attribute(id).bytes() {
        hasher.write_u8(if byte.is_ascii_whitespace() {
            b' '
        } else {
            byte
        });
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stanzas::stanzas_in;

    fn request(user: u8, id: u32) -> String {
        format!("<iq type='get' from='u{user}@a.test/r' to='b.test' id=\"'{id}\"/>")
    }

    fn insert(unanswered: &mut UnansweredRequests, user: u8, id: u32, now: Instant) {
        let xml = request(user, id).replace("/>", "><q/></iq>").into_bytes();
        unanswered.insert(&xml, &stanzas_in(&xml)[0], now);
    }

    fn respond(unanswered: &mut UnansweredRequests, user: u8, id: u32) -> bool {
        let xml = format!("<iq type='result' id='&apos;{id}'/>").into_bytes();
        let to = format!("U{user}@A.test/r");
        unanswered.remove(&xml, &stanzas_in(&xml)[0], to.as_bytes())
    }

    #[test]
    fn contract_b5_exactly_the_open_requests_fail_and_only_once() {
        for seed in 0..100 {
            let (mut random, now) = (fastrand::Rng::with_seed(seed), Instant::now());
            let (mut unanswered, mut open) = (UnansweredRequests::default(), Vec::new());
            for _ in 0..60 {
                let (user, id) = (random.u8(..3), random.u32(..3));
                if random.bool() {
                    insert(&mut unanswered, user, id, now);
                    open.push((user, id));
                } else {
                    assert!(!respond(&mut unanswered, user, id));
                    if let Some(index) = open.iter().position(|it| *it == (user, id)) {
                        open.remove(index);
                    }
                }
                assert_eq!(unanswered.is_empty(now), open.is_empty(), "seed {seed}");
            }
            let expected: String = open.iter().map(|(user, id)| request(*user, *id)).collect();
            assert_eq!(unanswered.fail().bytes, expected, "seed {seed}");
            assert_eq!(unanswered.fail().count, 0);
            assert!(open.iter().all(|it| respond(&mut unanswered, it.0, it.1)));
            assert_eq!(unanswered.size, 0);
        }
    }

    #[test]
    fn contract_g3_ignored_requests_are_bounded_and_expire() {
        let (mut unanswered, now) = (UnansweredRequests::default(), Instant::now());
        (0..20_000).for_each(|id| insert(&mut unanswered, 0, id, now));
        assert!((MAX_BYTES / 2..=MAX_BYTES).contains(&unanswered.size));
        assert!(!unanswered.is_empty(now + EXPIRY / 2) && unanswered.is_empty(now + EXPIRY));
    }
}
