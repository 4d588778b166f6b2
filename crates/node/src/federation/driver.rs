use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::mapref::entry::Entry;
use switchyard_listener::{CloseReason, Delivery, Outbox, Pace, Stanza, StreamEnd, jid};
use tokio::time::{Instant, sleep, timeout};

use super::context::{Common, Own, PATIENCE};
use super::dialer::{Dialler, WRITE_TIMEOUT};
use super::failure::{Failure, FailureKind, busy, stopping, too_slow};
use super::outgoing::{Pair, RemoteStream, State};
use crate::telemetry::meters::Kind;

/// The pause after a first failure; it grows to ten times as much.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// White space is written when nothing else was for so long.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Takes back what could not be written to a server.
pub(crate) trait Answering: Send + Sync + 'static {
    /// Routes a bounce that the server wrote on our stream.
    fn route_bounce(self: &Arc<Self>, bounce: Delivery);

    /// Answers all of it.
    fn answer(
        self: Arc<Self>,
        deliveries: Vec<Delivery>,
        why: FailureKind,
    ) -> impl Future<Output = ()> + Send;
}

/// Keeps one stream for as long as there is something to write.
pub(super) struct Driver<A> {
    pub(super) common: Arc<Common>,
    pub(super) pair: Pair,
    pub(super) answering: Arc<A>,
    /// The pause before this attempt.
    pub(super) pause: Duration,
    /// Since when no stream has lasted.
    pub(super) restless_since: Option<Instant>,
}

impl<A: Answering> Driver<A> {
    pub(super) async fn run(mut self, mut stream: Arc<RemoteStream>) {
        loop {
            let mut end = match self.serve(&stream).await {
                Ok(end) => end,
                Err(failure) => return self.fail(&stream, Vec::new(), failure),
            };
            // Nobody knows whether that has arrived: it is never sent again (contract F8).
            let unacknowledged = std::mem::take(&mut end.unacknowledged);
            self.answer(&stream, unacknowledged, FailureKind::Unconfirmed);
            let lasted = stream.reached().map(|(since, _)| since.elapsed());
            let rest = FIRST_PAUSE.saturating_sub(lasted.unwrap_or_default());
            self.restless_since = match rest.is_zero() {
                true => None,
                false => self.restless_since.or_else(|| Some(Instant::now())),
            };
            if let Some(failure) = self.failure(&stream, &end) {
                return self.fail(&stream, end.unwritten, failure);
            }
            self.pause = Duration::ZERO;
            let successor = self.succeed(&stream.outbox, end.unwritten);
            stream.outbox.settle();
            match successor {
                Some(successor) => stream = successor,
                None => return,
            }
            tokio::select! {
                () = sleep(rest) => {}
                () = stream.generation.abandon.cancelled() => {}
            }
        }
    }

    /// Why no new stream is to follow one that was open, if so.
    fn failure(&self, stream: &RemoteStream, end: &StreamEnd) -> Option<Failure> {
        if stream.generation.abandon.is_cancelled() {
            return Some(stopping());
        }
        if end.is_stuck {
            return Some(Failure::new(
                FailureKind::Timeout,
                "its server stopped reading",
            ));
        }
        let has_more = !end.unwritten.is_empty() || stream.outbox.queued_bytes() > 0;
        let is_restless = |since: Instant| since.elapsed() >= PATIENCE;
        if has_more && self.restless_since.is_some_and(is_restless) {
            let detail = "its server ends each stream at once";
            return Some(Failure::new(FailureKind::Timeout, detail));
        }
        let is_in_vain = stream.outbox.meter().stanzas_out() == 0 && has_more;
        let detail = || format!("its server ended the stream: {}", end.reason);
        is_in_vain.then(|| Failure::new(FailureKind::Refused, detail()))
    }

    /// Dials the server, and writes to it until the stream ends.
    async fn serve(&self, stream: &RemoteStream) -> Result<StreamEnd, Failure> {
        let Pair { own, remote } = &self.pair;
        let common = &self.common;
        let settings = common.settings()?;
        common
            .meters
            .add(Kind::S2sOut, remote.as_str(), Some(own), &stream.outbox);
        let guest = common.dialled.admit(Own(own.clone())).await;
        let dialler = Dialler {
            names: &common.names,
            settings: &settings,
            own,
            remote,
            deadline: Instant::now() + PATIENCE,
        };
        let secret = common.keys.secret();
        let established = tokio::select! {
            opened = timeout(PATIENCE, dialler.open(&secret)) => opened.unwrap_or_else(|_| Err(too_slow()))?,
            () = guest.sent_away() => return Err(busy()),
            () = stream.generation.abandon.cancelled() => return Err(stopping()),
        };
        guest.join(&common.reached);
        stream.opened(established.proof());
        tracing::info!(
            event = "s2s_out_connected",
            %own, %remote,
            "Stream to a remote domain is open"
        );
        let pace = Pace {
            keepalive: KEEPALIVE,
            write_timeout: WRITE_TIMEOUT,
            idle: settings.stream_timeout,
        };
        let running = established
            .on_bounce(self.route_bounces())
            .limit_stanzas(settings.max_stanza_size)
            .run(
                Arc::clone(&stream.outbox),
                Arc::clone(&common.metrics),
                pace,
                self.refuse(),
                stream.generation.abandon.child_token(),
            );
        let mut running = pin!(running);
        let end = tokio::select! {
            end = &mut running => end,
            () = guest.sent_away() => {
                stream.outbox.close(CloseReason::Ended);
                running.await
            }
        };
        tracing::info!(
            event = "s2s_out_disconnected",
            %own, %remote, reason = end.reason,
            "Stream to a remote domain has ended"
        );
        Ok(end)
    }

    /// Routes the server's bounces if they are between the two domains of the stream.
    fn route_bounces(&self) -> impl Fn(Bytes, &Stanza) + Send + Sync + use<A> {
        let (Pair { own, remote }, answering) = (self.pair.clone(), Arc::clone(&self.answering));
        move |bytes, stanza| {
            let [from, to] =
                [stanza.sender_in(&bytes), stanza.recipient_in(&bytes)].map(jid::prepared_domain);
            if from.as_ref() == Ok(&remote) && to.as_ref() == Ok(&own) {
                answering.route_bounce(Delivery::reply(bytes, 1));
            }
        }
    }

    /// What answers stanzas that the server does not take for their length.
    fn refuse(&self) -> impl Fn(Vec<Delivery>) + Send + Sync + use<A> {
        let (common, answering) = (Arc::clone(&self.common), Arc::clone(&self.answering));
        move |long| {
            let answering = Arc::clone(&answering);
            common
                .tasks
                .spawn(answering.answer(long, FailureKind::TooLong));
        }
    }

    /// A stream has ended. What it has not written goes on a new one, before everything that is younger.
    fn succeed(&self, outbox: &Outbox, unwritten: Vec<Delivery>) -> Option<Arc<RemoteStream>> {
        let Entry::Occupied(mut entry) = self.common.streams.entry(self.pair.clone()) else {
            return None;
        };
        // Under the lock of the entry: whoever finds the old one closed finds the new one behind it.
        let rest: Vec<_> = unwritten.into_iter().chain(outbox.finish()).collect();
        if rest.is_empty() {
            entry.remove();
            return None;
        }
        let successor = self.common.new_stream(None);
        for delivery in rest {
            // Cannot fail: it was just made.
            let _taken = successor.outbox.push_reply(delivery);
        }
        entry.insert(State::Open(Arc::clone(&successor)));
        Some(successor)
    }

    fn fail(&self, stream: &RemoteStream, unwritten: Vec<Delivery>, failure: Failure) {
        let Pair { own, remote } = &self.pair;
        if let Some(suppressed) = self.common.log.admit() {
            tracing::warn!(
                event = "s2s_out_failed",
                %own, %remote, reason = %failure, suppressed,
                "Remote domain not reached"
            );
        }
        let settings = self.common.settings.load();
        let longest = settings.as_ref();
        let longest = longest.map_or(LONGEST_PAUSE, |it| it.max_retry_delay.min(LONGEST_PAUSE));
        let pause = (self.pause * 2).clamp(FIRST_PAUSE.min(longest), longest);
        let kind = failure.kind;
        let failed = State::Failed {
            // A server that hangs is not away for longer than one that refuses (contract F4).
            until: (stream.since + pause).max(Instant::now() + FIRST_PAUSE.min(pause)),
            pause,
            why: Arc::new(failure),
        };
        self.common.streams.insert(self.pair.clone(), failed);
        let rest = unwritten
            .into_iter()
            .chain(stream.outbox.finish())
            .collect();
        stream.outbox.settle();
        self.answer(stream, rest, kind);
    }

    fn answer(&self, stream: &RemoteStream, deliveries: Vec<Delivery>, why: FailureKind) {
        let (answering, generation) = (Arc::clone(&self.answering), stream.generation.clone());
        self.common.tasks.spawn(async move {
            answering.answer(deliveries, why).await;
            drop(generation);
        });
    }
}
