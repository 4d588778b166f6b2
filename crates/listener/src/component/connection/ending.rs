//! The end of an open stream (contract D, S10, S12).

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::handler::Speaker;
use super::resumable::NoSession;
use super::{Connection, Open};
use crate::component::registrar::Registrar;
use crate::component::resumption::Suspension;
use crate::component::router::{RouteSession, Router, bounce_unacknowledged};
use crate::guard::FairShare;
use crate::outbox::{CloseReason, Outbox};
use crate::port::EventKind;
use crate::wire::{
    Close, Finished, Flush, Input, LAST_ACK, LAST_COUNT, LateInput, ReadEnd, Reader, StanzaAcks,
    WriterTask, close_stream, closing, listen_during,
};
use crate::xmpp::{Component, Farewell, StreamCondition, StreamError};

/// What a stopping node's component has sent must be answered within this time. Longer than others may take to be
/// flushed.
pub(super) const HEARING_OUT: Duration = Duration::from_secs(10);
/// A component that reads nothing for so long reads no answers either, and others may wait for it.
const STANDSTILL: Duration = Duration::from_secs(2);
/// How long what waits for a component is still written to a connection that another has replaced, or an operator
/// has ended.
const SUCCESSION: Duration = Duration::from_millis(200);

/// A reader that has stopped, and the cause.
type Ended<S> = (Box<Reader<Speaker<S>>>, ReadEnd);

/// The listener's part in the end of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The component's secret or name is no longer valid.
    Revoked,
    /// The node or the listener stops.
    Stopping(CloseReason),
    /// The component must register again.
    Reconfigured,
    /// The component has stopped replying to pings.
    Hung,
    /// A resumable client has sent `<end/>`. It still acknowledges what is flushed.
    Left,
    /// None: the reader ended, or the outbox was closed.
    Connection,
}

/// A stream that must be closed.
pub(super) struct Ending<'a> {
    pub(super) open: &'a Open,
    pub(super) cause: Cause,
    pub(super) writer: WriterTask,
    /// `None` on a plain XEP-0114 stream.
    pub(super) acks: Option<StanzaAcks>,
}

impl Ending<'_> {
    fn reason(&self) -> CloseReason {
        match self.cause {
            Cause::Revoked | Cause::Reconfigured => CloseReason::Reset,
            // To a resumable client, `reset` would mean that the instance has ended.
            Cause::Stopping(_) if self.acks.is_some() => CloseReason::SystemShutdown,
            Cause::Stopping(reason) => reason,
            Cause::Hung | Cause::Left | Cause::Connection => CloseReason::Ended,
        }
    }

    /// Why the instance is expected back, if it is.
    fn suspension<S: RouteSession>(&self, ended: Option<&Ended<S>>) -> Option<Suspension> {
        let outbox = &self.open.outbox;
        let broken = self.acks.as_ref().and_then(|acks| {
            let is_stuck = acks.is_stuck() || ended.is_some_and(|(_, end)| is_timeout(end));
            (!is_stuck || outbox.is_silent()).then_some(Suspension::Broken)
        });
        match (self.cause, ended) {
            (Cause::Revoked | Cause::Hung | Cause::Left, _) => return None,
            (_, None | Some((_, ReadEnd::Stopped))) => {}
            (_, Some((reader, end))) if reader.is_cut_off() || matches!(end, ReadEnd::Lost(_)) => {
                return broken
                    .filter(|_| matches!(outbox.close_reason(), None | Some(CloseReason::Ended)));
            }
            (_, Some(_)) => return None,
        }
        match (outbox.close_reason(), self.cause) {
            // The writer has failed.
            (Some(CloseReason::Ended), _) => broken,
            (Some(_), _) => outbox.reset_text().map(|_| Suspension::Reset),
            (None, Cause::Stopping(_)) => Some(Suspension::Moved),
            (None, _) => Some(Suspension::Reset),
        }
    }
}

impl<R: Registrar, Q: Router> Connection<R, Q> {
    /// Releases the instance and closes its stream. `ended` is the result of `reading`, if that has completed.
    pub(super) async fn close(
        &mut self,
        ending: Ending<'_>,
        reading: impl Future<Output = Ended<Q::Session>>,
        ended: Option<Ended<Q::Session>>,
    ) {
        if let Some(pings) = &ending.open.pings {
            let has_write_failed = ending.open.outbox.close_reason() == Some(CloseReason::Ended);
            let has_input_ended = !matches!(ended, None | Some((_, ReadEnd::Stopped)));
            pings.close(has_write_failed || has_input_ended || ending.cause == Cause::Left);
        }
        if ending.cause == Cause::Hung {
            return self.drop_hung(ending, reading).await;
        }
        if let Some((_, ReadEnd::Lost(_))) = ended {
            ending.writer.abandon();
        }
        let (open, suspension) = (ending.open, ending.suspension(ended.as_ref()));
        let (is_reading, has_left) = (ended.is_none(), ending.cause == Cause::Left);
        let ended = match ended {
            Some((reader, _))
                if suspension == Some(Suspension::Moved)
                    && reader
                        .party
                        .resumable
                        .as_ref()
                        .is_some_and(|it| it.is_paused()) =>
            {
                return self.hand_over(ending, *reader).await;
            }
            ended => ended,
        };
        // Stanzas that are being routed when the connection ends are routed to their end.
        let reading = async {
            match ended {
                Some(ended) => ended,
                None => reading.await,
            }
        };
        let ((mut reader, end), finished, late) = match ending.acks {
            Some(_) => self.flush_resumable(ending, suspension, reading).await,
            None => {
                self.flush_plain(ending, suspension, reading, is_reading)
                    .await
            }
        };
        let can_be_told = finished.socket.is_some() && suspension.is_none();
        let end = match (end, &mut reader.party.resumable) {
            (_, Some(it)) if has_left => it.fault.take().map_or(ReadEnd::Ended, ReadEnd::Refused),
            (ReadEnd::Stopped, _) if finished.is_stuck && can_be_told => {
                let text = "The component acknowledged nothing within write_timeout";
                ReadEnd::Refused(StreamError::new(StreamCondition::ConnectionTimeout, text))
            }
            (end, _) => end,
        };
        let farewell = self.farewell(open, end, &finished);
        self.part(open, finished, reader, &farewell, late).await;
    }

    /// Ends a hung instance for good, and writes no more stanzas to it (contract B6).
    async fn drop_hung(
        &mut self,
        ending: Ending<'_>,
        reading: impl Future<Output = Ended<Q::Session>>,
    ) {
        let (open, reason) = (ending.open, ending.reason());
        ending.writer.abandon();
        let releasing = self.release(&open.authenticated.component, None);
        let ((reader, _), ()) = tokio::join!(reading, releasing);
        let mut finished = self.leave(&open.outbox, reason, ending.writer).await;
        let error = StreamError::new(
            StreamCondition::ConnectionTimeout,
            "The component did not reply to pings within ping_timeout",
        );
        let farewell = self.farewell(open, ReadEnd::Refused(error), &finished);
        finished.is_stuck = true;
        self.part(open, finished, reader, &farewell, LateInput::Discard)
            .await;
    }

    async fn flush_plain(
        &self,
        ending: Ending<'_>,
        suspension: Option<Suspension>,
        reading: impl Future<Output = Ended<Q::Session>>,
        is_reading: bool,
    ) -> (Ended<Q::Session>, Finished, LateInput) {
        let (outbox, reason) = (&ending.open.outbox, ending.reason());
        let releasing = self.release(&ending.open.authenticated.component, suspension);
        // Unless the outbox is closed already, it stays open for the answers to the last stanzas.
        let ((reader, end), finished) = if is_reading && outbox.close_reason().is_some() {
            releasing.await;
            tokio::join!(reading, self.leave(outbox, reason, ending.writer))
        } else {
            let (mut ended, ()) = tokio::join!(reading, releasing);
            if reason == CloseReason::SystemShutdown {
                ended = FairShare::new(Box::pin(Self::hear_out(ended, outbox))).await;
            }
            (ended, self.leave(outbox, reason, ending.writer).await)
        };
        // Whoever is told to go has written more before it knew.
        let has_more = matches!(end, ReadEnd::Stopped)
            && match outbox.close_reason() {
                // It may no longer be here.
                Some(CloseReason::Reset) => outbox.reset_text().is_some(),
                Some(CloseReason::SystemShutdown) => {
                    reader.party.session.until_answered().is_none()
                }
                _ => true,
            };
        ((reader, end), finished, late_input(has_more))
    }

    /// Flushes only while the client can still acknowledge.
    async fn flush_resumable(
        &self,
        ending: Ending<'_>,
        suspension: Option<Suspension>,
        reading: impl Future<Output = Ended<Q::Session>>,
    ) -> (Ended<Q::Session>, Finished, LateInput) {
        let (outbox, reason) = (&ending.open.outbox, ending.reason());
        // In all other cases, the client may already have declared its remaining stanzas uncertain.
        let has_more = ending.cause != Cause::Revoked
            && (outbox.reset_text().is_some()
                || outbox.close_reason() == Some(CloseReason::Disconnected));
        let (flushed, abandon) = (CancellationToken::new(), ending.writer.abandon_token());
        let listening = async {
            let (mut reader, end) = reading.await;
            if let Some(resumable) = reader.party.resumable.as_mut().filter(|_| !has_more) {
                resumable.fence();
            }
            FairShare::new(Box::pin(reader.listen(&flushed))).await;
            // An abandoned writer closes the outbox too, but without the reason.
            outbox.close(reason);
            abandon.cancel();
            (reader, end)
        };
        let flushing = async {
            let _stop_listening = flushed.drop_guard_ref();
            self.release(&ending.open.authenticated.component, suspension)
                .await;
            self.leave(outbox, reason, ending.writer).await
        };
        let (ended, finished) = tokio::join!(listening, flushing);
        let has_more = has_more && matches!(ended.1, ReadEnd::Stopped);
        (ended, finished, late_input(has_more))
    }

    /// Ends the stream of a paused client so that it can resume elsewhere without loss.
    async fn hand_over(&mut self, ending: Ending<'_>, reader: Reader<Speaker<Q::Session>>) {
        let (open, reason) = (ending.open, ending.reason());
        // Other clients that are moving may be waiting for this one's acknowledgements.
        let (mut reader, mut session) = reader.map_party(|speaker| {
            let paused = Speaker {
                rule: speaker.rule,
                session: NoSession,
                outbox: speaker.outbox,
                resumable: speaker.resumable,
                pings: speaker.pings,
                ping_key: speaker.ping_key,
            };
            (paused, speaker.session)
        });
        let abandon = ending.writer.abandon_token();
        let flushing = async {
            let unsent = session.recall().await;
            drop(session);
            self.release(&open.authenticated.component, Some(Suspension::Moved))
                .await;
            (
                unsent,
                self.leave(&open.outbox, reason, ending.writer).await,
            )
        };
        let (unsent, finished) = listen_during(&mut reader, &abandon, flushing).await;
        let mut farewell = self.farewell(open, ReadEnd::Stopped, &finished);
        if let Some(resumable) = &reader.party.resumable {
            farewell.bytes = resumable.hand_over(&unsent, &farewell.bytes);
        }
        drop(unsent);
        self.part(open, finished, reader, &farewell, LateInput::Discard)
            .await;
    }

    /// Closes the connection and bounces the unacknowledged and unhandled stanzas.
    async fn part(
        &self,
        open: &Open,
        finished: Finished,
        input: impl Input,
        farewell: &Farewell,
        late: LateInput,
    ) {
        let reason = open.outbox.close_reason();
        // A component that closes its own stream may read the rest slowly (contract P2).
        let is_orderly = reason == Some(CloseReason::Ended) && !farewell.is_fault();
        let deadline = is_orderly.then(|| Instant::now() + self.config.write_timeout);
        let is_stuck = finished.is_stuck;
        let close = Close {
            farewell,
            late,
            count_timeout: async {
                match reason {
                    Some(CloseReason::Replaced) => sleep(SUCCESSION).await,
                    _ if is_stuck => {}
                    _ => self.linger(sleep(LAST_COUNT), deadline).await,
                }
            },
            tcp_timeout: self.linger(sleep(LAST_ACK), deadline),
        };
        let bounce = |unacknowledged| {
            let pings = open.pings.as_ref();
            let mut stanzas = pings.map(|it| it.take_unhandled()).unwrap_or_default();
            stanzas.extend(unacknowledged);
            bounce_unacknowledged(stanzas, &*self.shared.router)
        };
        // Closing takes seconds if the component does not respond.
        bounce(Vec::new()).await;
        close_stream(finished, input, close, bounce).await;
    }

    /// Waits for `usual`, and then until `deadline` unless the node stops.
    async fn linger(&self, usual: Sleep, deadline: Option<Instant>) {
        usual.await;
        if let Some(deadline) = deadline {
            let stop = &self.shared.port.stop.token;
            stop.run_until_cancelled(sleep_until(deadline)).await;
        }
    }

    /// Chooses the last bytes of the stream, and logs its end.
    fn farewell(&mut self, open: &Open, end: ReadEnd, finished: &Finished) -> Farewell {
        let silent = finished
            .is_silent
            .then(|| "its host stopped acknowledging".to_owned());
        let lost = silent.or_else(|| end.lost());
        let is_stuck = finished.is_stuck || is_timeout(&end);
        let outbox = &open.outbox;
        let farewell = match end {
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
        };
        let component = &open.authenticated.component;
        self.note_end(component, outbox, &farewell, lost, is_stuck);
        farewell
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
            _ if is_stuck => (EventKind::Stuck, "it read nothing within write_timeout"),
            _ if farewell.is_fault() => (EventKind::StreamFailed, said),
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
}

fn is_timeout(end: &ReadEnd) -> bool {
    matches!(end, ReadEnd::Lost(error) if error.kind() == ErrorKind::TimedOut)
}

const fn late_input(is_routed: bool) -> LateInput {
    match is_routed {
        true => LateInput::Route,
        false => LateInput::Discard,
    }
}
