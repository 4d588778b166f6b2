//! Pings (XEP-0199) that detect a hung instance (contract B6).
//!
//! The reader passes replies to [`Pings`], the writer asks it for the pings to put between stanzas,
//! and [`Pings::until_hung`] measures the silence. `policy` has the timing rules.
//!
//! The ids of pings, which no sender of an iq can imitate (contract B6).

mod policy;

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;
use memchr::memmem;
use parking_lot::Mutex;
use siphasher::sip::SipHasher24;
use tokio::time::{Instant, sleep, timeout};

use crate::component::resumption::ResumeToken;
use crate::outbox::{Delivery, DeliverySink, Ledger, Outbox, OutboxAccount, Progress, Unconfirmed};
use crate::ping::{PingSource, Position};
use crate::wire::StanzaAcks;
use crate::xmpp::xml::escape;
use crate::xmpp::{Component, Domain, Stanza, StanzaKind, Tree};
pub(super) use policy::PingPolicy;

/// The range of the time between two samples.
const TICK: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(200));
/// A resumable client may stop reading its component when so many bytes await the node's
/// acknowledgement.
const CLIENT_WINDOW: u64 = 1024 * 1024;
/// How long a stopping node waits for a last reply. The recommended `ping_timeout` of 10 s ends the
/// wait sooner.
const LAST_REPLY_TIMEOUT: Duration = Duration::from_secs(12);

/// The pings of one connection.
pub(super) struct Pings {
    key: PingKey,
    /// The number in the id of the first ping. It is random, so that the instance's other
    /// connections use other ids.
    first: u64,
    /// What follows the id.
    tail: String,
    state: Mutex<State>,
    unconfirmed: Arc<Unconfirmed>,
}

struct State {
    policy: PingPolicy,
    /// What the writer has taken.
    position: Position,
    /// `ping_timeout` is off, or the stream is closing.
    is_off: bool,
    /// Replies may be waiting where the node does not read them.
    is_blocked: bool,
    /// The node is stopping, and the instance has not failed [`Pings::check_once_more`].
    passed_last_check: bool,
    writer: Option<Waker>,
}

impl Pings {
    /// Pings come from the first of `hosts`, or else from the component's own domain. The stanzas
    /// that wait for a reply are charged to `account`.
    pub(super) fn new(
        component: &Component,
        hosts: &[Domain],
        key: PingKey,
        timeout: Duration,
        account: Arc<OutboxAccount>,
    ) -> Arc<Self> {
        let domain = &component.domain;
        let to = match hosts.first().filter(|_| component.is_subdomain) {
            Some(host) => format!("{domain}.{host}"),
            None => domain.to_string(),
        };
        let (from, to) = (hosts.first().unwrap_or(domain).as_str(), to.as_str());
        let [from, to] = [from, to].map(|address| {
            let mut escaped = BytesMut::new();
            escape(address, &mut escaped);
            String::from_utf8_lossy(&escaped).into_owned()
        });
        Arc::new(Self {
            key,
            first: RandomState::new().hash_one(&to) >> 16,
            tail: format!("' from='{from}' to='{to}'><ping xmlns='urn:xmpp:ping'/></iq>"),
            state: Mutex::new(State {
                policy: PingPolicy::new(timeout, Instant::now()),
                position: Position::default(),
                is_off: false,
                is_blocked: false,
                passed_last_check: false,
                writer: None,
            }),
            unconfirmed: Arc::new(Unconfirmed::new(account)),
        })
    }

    pub(super) fn receive(&self, reply: PingReply) {
        self.note_reply(reply.number.checked_sub(self.first));
    }

    /// The instance has replied on an earlier connection.
    pub(super) fn note_responsive(&self) {
        self.note_reply(None);
    }

    fn note_reply(&self, number: Option<u64>) {
        self.change(|state| {
            state.policy.receive(number, Instant::now());
            if !state.is_off {
                self.unconfirmed
                    .confirm(state.policy.scheduler.confirmed.stanzas);
            }
        });
    }

    /// Ends the pings. An instance that `has_left` will not handle its backlog. Any other may,
    /// unless it has stalled.
    pub(super) fn close(&self, has_left: bool) {
        self.change(|state| {
            let policy = &state.policy;
            let is_behind = has_left && policy.is_behind(Instant::now());
            let is_stalled = policy.is_hung() || !state.passed_last_check && policy.is_stalled();
            let must_bounce = !state.is_off && (is_behind || is_stalled);
            state.is_off = true;
            self.unconfirmed.set_enabled(must_bounce);
        });
    }

    /// After [`Self::close`]: the acknowledged stanzas that the instance seems not to have handled.
    pub(super) fn take_unhandled(&self) -> Vec<Delivery> {
        self.unconfirmed.take()
    }

    /// Changes the state, and then wakes the writer.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let (result, writer) = (change(&mut state), state.writer.take());
        drop(state);
        writer.into_iter().for_each(Waker::wake);
        result
    }

    /// The next ping, if one is due.
    fn next(&self, state: &mut State, now: Instant) -> Option<Delivery> {
        let (policy, position) = (&mut state.policy, state.position);
        policy.due_at(position, now).filter(|at| *at <= now)?;
        let number = policy.send(position, now);
        self.unconfirmed.set_enabled(!policy.scheduler.is_ignored());
        let (id, tail) = (self.key.id(self.first + number), &self.tail);
        let ping = format!("<iq type='get' id='{id}{tail}");
        Some(Delivery::reply(ping.into(), 0))
    }
}

impl PingSource for Pings {
    fn unconfirmed(&self) -> Arc<Unconfirmed> {
        Arc::clone(&self.unconfirmed)
    }

    /// Waiting for replies that the node does not read could deadlock, so the writer overdraws the
    /// budget first.
    fn is_paused(&self, outbox: &Outbox, waker: &Waker) -> bool {
        let mut state = self.state.lock();
        state.writer = Some(waker.clone());
        let (policy, needs_writer) = (&state.policy, outbox.meter().is_blocked_by_replies());
        let may_continue = policy.scheduler.replied_at.is_some()
            && (state.is_blocked || needs_writer)
            && outbox.account().may_overdraw();
        let can_wait = !needs_writer && policy.expects_reply(Instant::now());
        self.unconfirmed.set_lossy(!may_continue && !can_wait);
        let open = state.position.since(policy.scheduler.confirmed);
        !state.is_off
            && !may_continue
            && can_wait
            && !self.unconfirmed.has_room(open.stanzas, open.bytes)
    }

    fn queue(&self, delivery: Delivery, lengths: &[u32], ledger: &mut Ledger) {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        // The ledger drops the deliveries that their sending node has revoked.
        if ledger.is_written() {
            state.position.stanzas = ledger.written_stanzas();
        }
        let mut end = state.position;
        end.stanzas += u64::from(delivery.count);
        end.bytes += delivery.bytes.len() as u64;
        if state.is_off {
            state.position = end;
            return ledger.push(delivery);
        }
        state.policy.start();
        if let Some(ping) = self.next(state, now) {
            ledger.push(ping);
        }
        // A ping that is due between two stanzas is also due after the last.
        if delivery.count == 1 || state.policy.due_at(end, now).is_none_or(|at| now < at) {
            state.position = end;
            return ledger.push(delivery);
        }
        let lengths = match lengths {
            [] => &delivery.stanza_lengths(),
            known => known,
        };
        // The size of each part except the last, and the ping that follows it.
        let (mut sizes, mut pings) = (Vec::new(), Vec::new());
        let mut part = Progress::default();
        for length in &lengths[..lengths.len().saturating_sub(1)] {
            part.stanzas += 1;
            part.bytes += *length as usize;
            state.position.stanzas += 1;
            state.position.bytes += u64::from(*length);
            if let Some(ping) = self.next(state, now) {
                pings.push(ping);
                sizes.push(std::mem::take(&mut part));
            }
        }
        state.position = end;
        let mut pings = pings.into_iter();
        for part in delivery.split(&sizes) {
            ledger.push(part);
            pings.next().into_iter().for_each(|it| ledger.push(it));
        }
    }

    fn ping(&self, ledger: &mut Ledger, now: Instant) -> Option<Instant> {
        let state = &mut *self.state.lock();
        if state.is_off {
            return None;
        }
        let Some(ping) = self.next(state, now) else {
            return state.policy.due_at(state.position, now);
        };
        ledger.push(ping);
        None
    }
}

impl Pings {
    /// Returns when the instance is hung. Must run in the reader's task, so that it sees the reader
    /// only while that waits.
    pub(super) async fn until_hung(&self, outbox: &Outbox, acks: Option<&StanzaAcks>) {
        let (mut input, mut bytes_in) = (UnacknowledgedInput::default(), 0);
        loop {
            let tick = (self.state.lock().policy.timeout / 10).clamp(TICK.0, TICK.1);
            sleep(tick).await;
            let before = std::mem::replace(&mut bytes_in, outbox.meter().counts().bytes_in);
            let is_blocked = outbox.is_reader_busy()
                || acks.is_some_and(|it| input.note(it.input_counts(), bytes_in) >= CLIENT_WINDOW);
            let timeout = outbox.instance_options().ping_timeout;
            let is_hung = self.change(|state| {
                if bytes_in == before && !is_blocked {
                    state.policy.note_pause(Instant::now());
                }
                // A reload does not cancel the first ping, so that a hang is detected once pings
                // are on again.
                state.is_off = timeout.is_none() && state.policy.scheduler.sent() > 0;
                state.is_blocked = is_blocked;
                let Some(timeout) = timeout else {
                    self.unconfirmed.set_enabled(false);
                    return false;
                };
                state.policy.timeout = timeout;
                if !is_blocked {
                    state.policy.add_silence(tick, Instant::now());
                }
                state.policy.is_hung()
            });
            if is_hung {
                return;
            }
        }
    }

    /// Waits for one more reply, which tells a busy instance from a hung one. The next node cannot
    /// bounce what this one has written.
    pub(super) async fn check_once_more(&self) {
        let began = Instant::now();
        self.change(|state| state.policy.is_urgent = state.policy.scheduler.replied_at.is_some());
        let is_waiting = || {
            let state = self.state.lock();
            let awaits_reply = state
                .policy
                .scheduler
                .replied_at
                .is_some_and(|at| at < began);
            awaits_reply && !state.is_off && !state.is_blocked
        };
        let replied = async {
            while is_waiting() {
                sleep(TICK.0).await;
            }
        };
        let has_passed = timeout(LAST_REPLY_TIMEOUT, replied).await.is_ok();
        self.state.lock().passed_last_check = has_passed;
    }
}

/// Whether a resumed client says that its component has replied to a ping.
pub(super) fn is_responsive(buffer: &[u8], element: &Stanza) -> bool {
    let xml = element.span.of(buffer);
    element.kind == StanzaKind::Other
        && memmem::find(xml, b"responsive").is_some()
        && Tree::read(xml).is_some_and(|it| it.is("responsive", "urn:switchyard:resumption:0"))
}

/// Estimates how many bytes of a resumable client the node has not acknowledged.
#[derive(Default)]
struct UnacknowledgedInput {
    /// Stanza counts that are not acknowledged, each with the bytes that had been read by then.
    samples: VecDeque<(u32, u64)>,
    acknowledged_bytes: u64,
}

impl UnacknowledgedInput {
    /// Takes the result of [`StanzaAcks::input_counts`] after `bytes` of input.
    fn note(&mut self, (requested, acknowledged): (u32, u32), bytes: u64) -> u64 {
        if self.samples.back().is_none_or(|it| it.0 != requested) {
            self.samples.push_back((requested, bytes));
        }
        let is_acknowledged = |it: &mut (u32, u64)| acknowledged.wrapping_sub(it.0) <= u32::MAX / 2;
        while let Some((_, bytes)) = self.samples.pop_front_if(is_acknowledged) {
            self.acknowledged_bytes = bytes;
        }
        let newest = self.samples.back();
        newest.map_or(0, |(_, bytes)| bytes - self.acknowledged_bytes)
    }
}

const PREFIX: &str = "switchyard-ping-";

/// Signs the pings of one instance. An id is `switchyard-ping-SIGNATURE-NUMBER`.
#[derive(Clone, Copy)]
pub(crate) struct PingKey(u64, u64);

/// A response whose id has the form of a ping's. Its signature is not verified yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PingReply {
    signature: u64,
    pub(super) number: u64,
}

impl PingKey {
    /// For an instance that ends with its connection.
    pub(crate) fn random() -> Self {
        let random = RandomState::new();
        Self(random.hash_one(0), random.hash_one(1))
    }

    /// The same on every node and in the connector, because an instance can resume before it
    /// replies.
    pub(crate) fn of(token: &ResumeToken) -> Self {
        let (first, second) = SipHasher24::new_with_key(&token.first_half()).keys();
        Self(first, second)
    }

    pub(crate) fn id(self, number: u64) -> String {
        format!("{PREFIX}{:016x}-{number}", self.sign(number))
    }

    /// The reply in `stanza`, if it responds to a ping with this key.
    #[inline]
    pub(crate) fn reply_in(self, buffer: &[u8], stanza: &Stanza) -> Option<PingReply> {
        PingReply::of(buffer, stanza).filter(|it| it.signature == self.sign(it.number))
    }

    fn sign(self, number: u64) -> u64 {
        SipHasher24::new_with_keys(self.0, self.1).hash(&number.to_be_bytes())
    }
}

impl PingReply {
    #[inline]
    pub(crate) fn of(buffer: &[u8], stanza: &Stanza) -> Option<Self> {
        let id = stanza.id.filter(|_| stanza.kind == StanzaKind::Iq)?;
        let id = id.of(buffer).strip_prefix(PREFIX.as_bytes())?;
        let (signature, number) = str::from_utf8(id).ok()?.split_once('-')?;
        let is_response = matches!(&*stanza.type_in(buffer), "result" | "error");
        Some(Self {
            signature: u64::from_str_radix(signature, 16).ok()?,
            number: number.parse().ok()?,
        })
        .filter(|_| is_response && signature.len() == 16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xmpp::xml::{Framer, Limits};

    #[test]
    fn unacknowledged_input_is_counted_across_the_wrap() {
        let mut input = UnacknowledgedInput::default();
        assert_eq!(input.note((u32::MAX, u32::MAX), 100), 0);
        assert_eq!(input.note((4, u32::MAX), 500), 400);
        assert_eq!(input.note((9, 3), 800), 700);
        assert_eq!(input.note((9, 4), 820), 300);
        assert_eq!(input.note((9, 9), 840), 0);
    }

    fn number_in(key: PingKey, id: &str) -> Option<u64> {
        let (xml, mut found) = (format!("<iq type='result' id='{id}'/>"), Vec::new());
        Framer::for_stanzas(Limits::default()).read_elements(xml.as_bytes(), 1, &mut found);
        key.reply_in(xml.as_bytes(), &found[0]).map(|it| it.number)
    }

    #[test]
    fn contract_b6_only_the_id_of_a_ping_of_this_instance_is_a_reply() {
        let (key, other) = (PingKey::random(), PingKey::random());
        assert_eq!(number_in(key, &key.id(7)), Some(7));
        assert_eq!(number_in(key, &other.id(7)), None);
        assert_eq!(number_in(key, &(key.id(7) + "0")), None);
    }

    /// The test vector of the SipHash paper for eight bytes. Other releases and other clients
    /// compute the same.
    #[test]
    fn a_token_signs_as_documented() {
        let token: Vec<u8> = (0..32).collect();
        let key = PingKey::of(&ResumeToken::from_hex(&hex::encode(token)).unwrap());
        let number = 0x0001_0203_0405_0607;
        assert_eq!(
            key.id(number),
            format!("switchyard-ping-93f5f5799a932462-{number}")
        );
    }
}
