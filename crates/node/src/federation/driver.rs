//! The task behind an outgoing stream: it connects, writes, reconnects, and bounces what is left.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::mapref::entry::Entry;
use switchyard_listener::{CloseReason, Delivery, Outbox, Stanza, StreamEnd, StreamTimings, jid};
use tokio::time::{Instant, sleep, timeout};

use super::context::{CONNECT_TIMEOUT, FederationContext};
use super::dialer::{ServerDialer, WRITE_TIMEOUT};
use super::failure::{S2sFailure, S2sFailureKind, busy, connect_timed_out, shutting_down};
use super::outgoing::{DomainPair, PairState, RemoteStream};
use crate::telemetry::meters::ConnectionKind;

/// The delay after the first failure. It doubles up to [`MAX_RETRY_DELAY`].
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The idle time after which a whitespace keepalive is written.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Receives bounces from remote servers, and stanzas that could not be sent to them.
pub(crate) trait BounceSink: Send + Sync + 'static {
    /// Routes a bounce that the server wrote on our stream.
    fn route_bounce(self: &Arc<Self>, bounce: Delivery);

    /// Bounces every stanza of `deliveries` to its sender.
    fn bounce_undelivered(
        self: Arc<Self>,
        deliveries: Vec<Delivery>,
        why: S2sFailureKind,
    ) -> impl Future<Output = ()> + Send;
}

/// Keeps a stream open for one domain pair while there is something to write.
pub(super) struct OutgoingStreamDriver<A> {
    pub(super) context: Arc<FederationContext>,
    pub(super) pair: DomainPair,
    pub(super) bounces: Arc<A>,
    /// The retry delay that preceded this attempt.
    pub(super) retry_delay: Duration,
    /// Since when every stream has ended within [`MIN_RETRY_DELAY`].
    pub(super) flapping_since: Option<Instant>,
}

impl<A: BounceSink> OutgoingStreamDriver<A> {
    pub(super) async fn run(mut self, mut stream: Arc<RemoteStream>) {
        loop {
            let mut end = match self.serve(&stream).await {
                Ok(end) => end,
                Err(failure) => return self.fail(&stream, Vec::new(), failure),
            };
            // These may have arrived, so they bounce and are never resent (contract F8).
            let unacknowledged = std::mem::take(&mut end.unacknowledged);
            self.bounce(&stream, unacknowledged, S2sFailureKind::Unconfirmed);
            let lasted = stream.open_since().map(|(since, _)| since.elapsed());
            let rest = MIN_RETRY_DELAY.saturating_sub(lasted.unwrap_or_default());
            self.flapping_since = match rest.is_zero() {
                true => None,
                false => self.flapping_since.or_else(|| Some(Instant::now())),
            };
            if let Some(failure) = self.failure(&stream, &end) {
                return self.fail(&stream, end.unwritten, failure);
            }
            self.retry_delay = Duration::ZERO;
            let successor = self.replace_stream(&stream.outbox, end.unwritten);
            stream.outbox.settle();
            match successor {
                Some(successor) => stream = successor,
                None => return,
            }
            tokio::select! {
                () = sleep(rest) => {}
                () = stream.generation.abort.cancelled() => {}
            }
        }
    }

    /// The failure, if any, that rules out reconnecting after an open stream ends.
    fn failure(&self, stream: &RemoteStream, end: &StreamEnd) -> Option<S2sFailure> {
        if stream.generation.abort.is_cancelled() {
            return Some(shutting_down());
        }
        if end.is_stuck {
            return Some(S2sFailure::new(
                S2sFailureKind::Timeout,
                "its server stopped reading",
            ));
        }
        let has_more = !end.unwritten.is_empty() || stream.outbox.queued_bytes() > 0;
        let is_flapping = |since: Instant| since.elapsed() >= CONNECT_TIMEOUT;
        if has_more && self.flapping_since.is_some_and(is_flapping) {
            let detail = "its server ends each stream at once";
            return Some(S2sFailure::new(S2sFailureKind::Timeout, detail));
        }
        let made_no_progress = stream.outbox.meter().stanzas_out() == 0 && has_more;
        let detail = || format!("its server ended the stream: {}", end.reason);
        made_no_progress.then(|| S2sFailure::new(S2sFailureKind::Refused, detail()))
    }

    /// Dials the server, and writes to it until the stream ends.
    async fn serve(&self, stream: &RemoteStream) -> Result<StreamEnd, S2sFailure> {
        let DomainPair { own, remote } = &self.pair;
        let context = &self.context;
        let settings = context.settings()?;
        context.meters.add(
            ConnectionKind::S2sOut,
            remote.as_str(),
            Some(own),
            &stream.outbox,
        );
        let permit = context.dialing.admit(own.clone()).await;
        let dialer = ServerDialer {
            resolver: &context.resolver,
            settings: &settings,
            own,
            remote,
            deadline: Instant::now() + CONNECT_TIMEOUT,
        };
        let secret = context.keys.secret();
        let established = tokio::select! {
            opened = timeout(CONNECT_TIMEOUT, dialer.open(&secret)) => opened.unwrap_or_else(|_| Err(connect_timed_out()))?,
            () = permit.evicted() => return Err(busy()),
            () = stream.generation.abort.cancelled() => return Err(shutting_down()),
        };
        permit.transfer_to(&context.established);
        stream.mark_open(established.proof());
        tracing::info!(
            event = "s2s_out_connected",
            %own, %remote,
            "Stream to a remote domain is open"
        );
        let timings = StreamTimings {
            keepalive: KEEPALIVE,
            write_timeout: WRITE_TIMEOUT,
            idle: settings.stream_timeout,
        };
        let running = established
            .on_bounce(self.route_bounces())
            .limit_stanzas(settings.max_stanza_size)
            .run(
                Arc::clone(&stream.outbox),
                Arc::clone(&context.metrics),
                timings,
                self.bounce_oversized(),
                stream.generation.abort.child_token(),
            );
        let mut running = pin!(running);
        let end = tokio::select! {
            end = &mut running => end,
            () = permit.evicted() => {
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
        let (DomainPair { own, remote }, bounces) = (self.pair.clone(), Arc::clone(&self.bounces));
        move |bytes, stanza| {
            let [from, to] =
                [stanza.sender_in(&bytes), stanza.recipient_in(&bytes)].map(jid::prepared_domain);
            if from.as_ref() == Ok(&remote) && to.as_ref() == Ok(&own) {
                bounces.route_bounce(Delivery::reply(bytes, 1));
            }
        }
    }

    /// A callback that bounces stanzas above the server's size limit.
    fn bounce_oversized(&self) -> impl Fn(Vec<Delivery>) + Send + Sync + use<A> {
        let (context, bounces) = (Arc::clone(&self.context), Arc::clone(&self.bounces));
        move |oversized| {
            let bounces = Arc::clone(&bounces);
            context
                .tasks
                .spawn(bounces.bounce_undelivered(oversized, S2sFailureKind::TooLong));
        }
    }

    /// Moves the unwritten stanzas of an ended stream to a new one, ahead of newer stanzas. Returns
    /// `None` if there are none.
    fn replace_stream(
        &self,
        outbox: &Outbox,
        unwritten: Vec<Delivery>,
    ) -> Option<Arc<RemoteStream>> {
        let Entry::Occupied(mut entry) = self.context.streams.entry(self.pair.clone()) else {
            return None;
        };
        // Under the entry's lock, so that a sender that finds the old outbox closed then finds the
        // new one.
        let rest: Vec<_> = unwritten.into_iter().chain(outbox.finish()).collect();
        if rest.is_empty() {
            entry.remove();
            return None;
        }
        let successor = self.context.new_stream(None);
        for delivery in rest {
            // Cannot fail, because the outbox is new.
            let _taken = successor.outbox.push_reply(delivery);
        }
        entry.insert(PairState::Open(Arc::clone(&successor)));
        Some(successor)
    }

    fn fail(&self, stream: &RemoteStream, unwritten: Vec<Delivery>, failure: S2sFailure) {
        let DomainPair { own, remote } = &self.pair;
        if let Some(suppressed) = self.context.log.admit() {
            tracing::warn!(
                event = "s2s_out_failed",
                %own, %remote, reason = %failure, suppressed,
                "Remote domain not reached"
            );
        }
        let settings = self.context.settings.load();
        let max_delay = settings.as_ref();
        let max_delay = max_delay.map_or(MAX_RETRY_DELAY, |it| {
            it.max_retry_delay.min(MAX_RETRY_DELAY)
        });
        let retry_delay = (self.retry_delay * 2).clamp(MIN_RETRY_DELAY.min(max_delay), max_delay);
        let kind = failure.kind;
        let failed = PairState::Failed {
            // Counted from the start of the attempt, so that a server that hangs is retried no
            // later than one that refuses (contract F4).
            until: (stream.since + retry_delay)
                .max(Instant::now() + MIN_RETRY_DELAY.min(retry_delay)),
            retry_delay,
            why: Arc::new(failure),
        };
        self.context.streams.insert(self.pair.clone(), failed);
        let rest = unwritten
            .into_iter()
            .chain(stream.outbox.finish())
            .collect();
        stream.outbox.settle();
        self.bounce(stream, rest, kind);
    }

    fn bounce(&self, stream: &RemoteStream, deliveries: Vec<Delivery>, why: S2sFailureKind) {
        let (bounces, generation) = (Arc::clone(&self.bounces), stream.generation.clone());
        self.context.tasks.spawn(async move {
            bounces.bounce_undelivered(deliveries, why).await;
            drop(generation);
        });
    }
}
