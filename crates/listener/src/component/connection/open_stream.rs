//! A stream that is open: from the handshake to its end (contract D, S10, S12).

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::speaker::Speaker;
use super::{Connection, Open, new_framer};
use crate::component::authenticated::Authenticated;
use crate::component::give_back::bounce_unacknowledged;
use crate::component::registrar::Registrar;
use crate::component::router::{RouteSession, Router};
use crate::guard::FairShare;
use crate::outbox::{CloseReason, Outbox};
use crate::port::{EventKind, Gauge};
use crate::wire::{
    AckTracker, Finished, Flush, LAST_ACK, LateInput, ReadEnd, ReadHalf, Reader, Transport,
    WriteHalf, Writer, WriterTask, close_stream, closing,
};
use crate::xmpp::{Component, Farewell, SenderRule, StreamCondition, StreamError};

/// What a stopping node's component has sent must be answered within this time. Longer than others may take to be
/// flushed.
const HEARING_OUT: Duration = Duration::from_secs(10);
/// A component that reads nothing for so long reads no answers either, and others may wait for it.
const STANDSTILL: Duration = Duration::from_secs(2);
/// How long what waits for a component is still written to a connection that another has replaced, or an operator
/// has ended.
const SUCCESSION: Duration = Duration::from_millis(200);

/// A reader that has stopped, and the cause.
type Ended<S> = (Box<Reader<Speaker<S>>>, ReadEnd);

impl<R: Registrar, Q: Router> Connection<R, Q> {
    /// Routes what the component sends and writes what is for it, until the stream or the connection
    /// ends, and ends both.
    pub(super) async fn serve(&mut self, open: &Open, transport: Box<Transport>) {
        let Open {
            authenticated,
            outbox,
        } = open;
        let component = &authenticated.component;
        let Transport { reading, writing } = *transport;
        let shared = Arc::clone(&self.shared);
        let _components = Gauge::new(&shared.port.metrics.components);
        self.log(EventKind::Connected, Some(&component.domain), "");
        let stop = shared.port.stop.token.child_token();
        let writer = WriterTask::spawn(
            self.writer(writing, component, outbox),
            CancellationToken::new(),
        );
        let reader = self.reader(reading, component, outbox);
        let mut reading = FairShare::new(Box::pin(reader.run(stop.clone())));

        let (ended, reason) = self.until_end(&mut reading, outbox, authenticated).await;
        stop.cancel();
        // Boxed so that an open stream reserves no memory for closing.
        Box::pin(self.close(component, outbox, writer, reading, ended, reason)).await;
    }

    /// Unregisters the component and closes its stream. `ended` is the result of `reading`, if that has completed.
    async fn close(
        &mut self,
        component: &Component,
        outbox: &Arc<Outbox>,
        writer: WriterTask,
        reading: impl Future<Output = Ended<Q::Session>>,
        ended: Option<Ended<Q::Session>>,
        reason: CloseReason,
    ) {
        if let Some((_, ReadEnd::Lost(_))) = ended {
            writer.abandon();
        }
        // Stanzas that are being routed when the connection ends are routed to their end. Unless
        // the outbox is closed already, it stays open for the answers to them.
        let (ended, finished) = if ended.is_none() && outbox.close_reason().is_some() {
            self.unregister(component).await;
            tokio::join!(reading, self.leave(outbox, reason, writer))
        } else {
            let reading = async {
                match ended {
                    Some(ended) => ended,
                    None => reading.await,
                }
            };
            let (mut ended, ()) = tokio::join!(reading, self.unregister(component));
            if reason == CloseReason::SystemShutdown {
                ended = FairShare::new(Box::pin(Self::hear_out(ended, outbox))).await;
            }
            (ended, self.leave(outbox, reason, writer).await)
        };
        let (reader, read_end) = ended;
        // Whoever is told to go has written more before it knew.
        let has_more = matches!(read_end, ReadEnd::Stopped)
            && match outbox.close_reason() {
                // It may no longer be here.
                Some(CloseReason::Reset) => outbox.reset_text().is_some(),
                Some(CloseReason::SystemShutdown) => {
                    reader.party.session.until_answered().is_none()
                }
                _ => true,
            };
        let is_stuck = finished.is_stuck
            || matches!(&read_end, ReadEnd::Lost(error) if error.kind() == ErrorKind::TimedOut);
        let silent = finished
            .is_silent
            .then(|| "its host stopped acknowledging".to_owned());
        let lost = silent.or_else(|| read_end.lost());
        let farewell = self.farewell(read_end, outbox);
        self.note_end(component, outbox, &farewell, lost, is_stuck);
        let late = if has_more {
            LateInput::Route
        } else {
            LateInput::Discard
        };
        close_stream(reader, finished.socket, &farewell, late).await;
        let mut outstanding = finished.outstanding;
        if !is_stuck {
            outstanding.wait(LAST_ACK).await;
            // A component that closes its own stream may read the rest slowly (contract P2).
            if outbox.close_reason() == Some(CloseReason::Ended) && !farewell.is_fault() {
                let waiting = outstanding.wait(self.config.write_timeout);
                self.shared
                    .port
                    .stop
                    .token
                    .run_until_cancelled(waiting)
                    .await;
            }
        }
        bounce_unacknowledged(outstanding.finish(), &*self.shared.router).await;
    }

    /// Tells operators why the stream has ended.
    fn note_end(
        &self,
        component: &Component,
        outbox: &Outbox,
        farewell: &Farewell,
        lost: Option<String>,
        is_stuck: bool,
    ) {
        self.shared.port.metrics.count_farewell(farewell);
        let said = farewell.error.as_ref().map(StreamError::to_string).or(lost);
        let said = said.as_deref().unwrap_or("closed by the component");
        let (kind, why) = match outbox.close_reason() {
            Some(CloseReason::Disconnected) => (EventKind::Disconnected, said),
            _ if farewell.is_fault() => (EventKind::StreamFailed, said),
            _ if is_stuck => (EventKind::Stuck, "it read nothing within write_timeout"),
            _ => (EventKind::Disconnected, said),
        };
        self.log(kind, Some(&component.domain), why);
        if let Some(observer) = outbox.meter().observer() {
            // The text of a fault may quote a stanza, and is for the log alone.
            let fault = farewell
                .error
                .as_ref()
                .filter(|_| kind == EventKind::StreamFailed);
            observer.ended(self.peer, fault.map_or(why, |error| error.condition.into()));
        }
    }

    /// Lets a component whose node stops write on until it pauses, and waits for the answers, if it could hear them
    /// nowhere else (contract D1).
    async fn hear_out((reader, end): Ended<Q::Session>, outbox: &Outbox) -> Ended<Q::Session> {
        if !matches!(end, ReadEnd::Stopped) || reader.party.session.until_answered().is_none() {
            return (reader, end);
        }
        let (reader, end) = reader.run_until_pause(closing::DRAIN_TIMEOUT).await;
        if !matches!(end, ReadEnd::Lost(_))
            && let Some(answered) = reader.party.session.until_answered()
        {
            tokio::select! {
                () = answered => {}
                () = outbox.until_standstill(STANDSTILL) => {}
                () = sleep(HEARING_OUT) => {}
            }
        }
        (reader, end)
    }

    /// Waits for what ends an open stream: what `reading` gives, if it was that, and why.
    async fn until_end<E>(
        &self,
        reading: &mut (impl Future<Output = E> + Unpin),
        outbox: &Outbox,
        authenticated: &Authenticated,
    ) -> (Option<E>, CloseReason) {
        let stop = &self.shared.port.stop;
        let (ended, reason) = tokio::select! {
            ended = reading => (Some(ended), CloseReason::Ended),
            _ = outbox.closed() => (None, CloseReason::Ended),
            () = stop.token.cancelled() => (None, stop.reason()),
            () = self.until_invalid(authenticated) => (None, CloseReason::Reset),
        };
        // That ends the reading as well, and either may be noticed first.
        match stop.token.is_cancelled() {
            true => (ended, stop.reason()),
            false => (ended, reason),
        }
    }

    /// Ready when a new configuration does not let the component stay (contract A4).
    async fn until_invalid(&self, authenticated: &Authenticated) {
        let live = &self.shared.port.config;
        let mut changes = live.subscribe();
        loop {
            let config = live.current();
            // The cluster knows since it registered whether others may reach it: it has to register anew.
            if !authenticated.stays_valid(&config) || config.s2s != self.config.s2s {
                return;
            }
            // The other end is in `live`, and never goes.
            let _ = changes.changed().await;
        }
    }

    /// Lets the writer write what is queued, for a bounded time, and gives back what is left.
    async fn leave(
        &self,
        outbox: &Arc<Outbox>,
        reason: CloseReason,
        writer: WriterTask,
    ) -> Finished {
        outbox.close(reason);
        // What it does not take at once is for its successor, which waits for it.
        let patience = match outbox.close_reason() {
            Some(CloseReason::Replaced | CloseReason::Disconnected) => {
                SUCCESSION.min(self.config.flush_timeout)
            }
            _ => self.config.flush_timeout,
        };
        let mut finished = writer
            .finish(Flush::Within(patience))
            .await
            .unwrap_or_default();
        finished.unwritten.extend(outbox.finish());
        self.give_back(outbox, std::mem::take(&mut finished.unwritten))
            .await;
        finished
    }

    fn farewell(&mut self, read_end: ReadEnd, outbox: &Outbox) -> Farewell {
        match read_end {
            ReadEnd::Ended | ReadEnd::StartTls | ReadEnd::Restart => self.stream.end(),
            ReadEnd::Lost(error) => {
                tracing::debug!(%error, "Connection lost");
                self.stream.end()
            }
            ReadEnd::Stopped => {
                let reason = outbox.close_reason().unwrap_or(CloseReason::Ended);
                match outbox.reset_text() {
                    Some(text) => self
                        .stream
                        .fail(StreamError::new(StreamCondition::Reset, text)),
                    None => self.stream.close(reason),
                }
            }
            ReadEnd::Xml(error) => self.stream.xml_error(&error),
            ReadEnd::Refused(error) => self.stream.fail(error),
        }
    }

    fn writer(&self, socket: WriteHalf, component: &Component, outbox: &Arc<Outbox>) -> Writer {
        let (registrar, component) = (Arc::clone(&self.shared.registrar), component.clone());
        Writer {
            acks: AckTracker::accepted(&socket, move || registrar.has_other_instance(&component)),
            socket,
            outbox: Arc::clone(outbox),
            metrics: Arc::clone(&self.shared.port.metrics),
            keepalive: self.config.keepalive,
            write_timeout: self.config.write_timeout,
            kept: None,
            longest: None,
        }
    }

    fn reader(
        &mut self,
        socket: ReadHalf,
        component: &Component,
        outbox: &Arc<Outbox>,
    ) -> Box<Reader<Speaker<Q::Session>>> {
        let config = &self.config;
        let party = Speaker {
            rule: SenderRule {
                domain: component.domain.clone(),
                is_subdomain: component.is_subdomain,
                hosts: Arc::clone(&config.hosts),
                check_from: config.check_from,
            },
            session: self.shared.router.session(Arc::clone(outbox)),
            outbox: Arc::clone(outbox),
        };
        let framer = self
            .framer
            .take()
            .map_or_else(|| new_framer(config), |it| *it);
        let (shaper, metrics) = (self.shaper.clone(), Arc::clone(&self.shared.port.metrics));
        let mut reader = Reader::new(socket, framer, party, Arc::clone(outbox), shaper, metrics);
        reader.buffer = std::mem::take(&mut self.buffer);
        reader
    }
}
