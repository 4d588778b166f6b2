//! Closes an open stream: releases the instance, flushes, and bounces the rest (contract D, S10,
//! S12).

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::causes::{CloseCause, EndFacts};
use super::handler::ComponentHandler;
use super::resumable::NoSession;
use super::{ComponentConnection, RegisteredStream};
use crate::command_exit::is_exit;
use crate::component::registrar::Registrar;
use crate::component::resumption::Suspension;
use crate::component::router::{RouteSession, Router, bounce_unacknowledged, repeat_bounces};
use crate::guard::FairShare;
use crate::outbox::{CloseReason, Outbox};
use crate::port::PeerEventKind;
use crate::system;
use crate::timers::{FINAL_ACK_TIMEOUT, LAST_RESPONSE_TIMEOUT};
use crate::wire::{
    ClosePolicy, ClosingReader, FINAL_COUNT_TIMEOUT, Flush, LateInput, ReadEnd, Reader, StanzaAcks,
    WriterOutcome, WriterTask, close_stream, closing, read_during,
};
use crate::xmpp::{CloseFrame, Component, StreamCondition, StreamError};

/// A component that reads nothing for this long will not read its responses either, and may be
/// blocking others.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The flush timeout for a connection that was replaced, or that an operator has disconnected.
const REPLACED_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// A reader that has stopped, and the cause.
type StoppedReader<S> = (Box<Reader<ComponentHandler<S>>>, ReadEnd);

/// A stream that must be closed.
pub(super) struct ClosingStream<'a> {
    pub(super) open: &'a RegisteredStream,
    pub(super) cause: CloseCause,
    pub(super) writer: WriterTask,
    /// `None` on a plain XEP-0114 stream.
    pub(super) acks: Option<StanzaAcks>,
}

impl ClosingStream<'_> {
    fn reason(&self) -> CloseReason {
        match self.cause {
            CloseCause::Revoked | CloseCause::Reconfigured => CloseReason::Reset,
            // To a resumable client, `reset` would mean that the instance has ended.
            CloseCause::Stopping(_) if self.acks.is_some() => CloseReason::SystemShutdown,
            CloseCause::Stopping(reason) => reason,
            CloseCause::Hung | CloseCause::Left | CloseCause::Connection => CloseReason::Ended,
        }
    }

    /// Whether the instance cannot resume, and its command has yet to connect.
    fn ends_starting_command<S: RouteSession>(&self, ended: Option<&StoppedReader<S>>) -> bool {
        let outbox = &self.open.outbox;
        outbox.meter().is_command_starting() == Some(true)
            && !outbox.is_fenced()
            && matches!(self.suspension(ended), None | Some(Suspension::Reset))
    }

    /// Why the instance is expected back, if it is.
    fn suspension<S: RouteSession>(&self, ended: Option<&StoppedReader<S>>) -> Option<Suspension> {
        let outbox = &self.open.outbox;
        let broken = self.acks.as_ref().and_then(|acks| {
            let is_stuck = acks.is_stuck() || ended.is_some_and(|(_, end)| is_timeout(end));
            (!is_stuck || outbox.is_silent()).then_some(Suspension::Broken)
        });
        match (self.cause, ended) {
            (CloseCause::Revoked | CloseCause::Hung | CloseCause::Left, _) => return None,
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
            (None, CloseCause::Stopping(_)) => Some(Suspension::Moved),
            (None, _) => Some(Suspension::Reset),
        }
    }
}

impl<R: Registrar, Q: Router> ComponentConnection<R, Q> {
    /// Releases the instance and closes its stream. `ended` is the result of `reading`, if that has
    /// completed.
    pub(super) async fn close(
        &mut self,
        ending: ClosingStream<'_>,
        reading: impl Future<Output = StoppedReader<Q::Session>>,
        ended: Option<StoppedReader<Q::Session>>,
    ) {
        if let Some(pings) = &ending.open.pings {
            let ends_start = ending.ends_starting_command(ended.as_ref());
            let has_write_failed = ending.open.outbox.close_reason() == Some(CloseReason::Ended);
            let has_input_ended = !matches!(ended, None | Some((_, ReadEnd::Stopped)));
            let has_left = has_write_failed || has_input_ended || ending.cause == CloseCause::Left;
            let exit = (ending.open.outbox.explanation()).filter(|it| is_exit(it));
            pings.close(has_left, ends_start && !has_left, exit.is_some());
        }
        let facts = EndFacts {
            at: system::now(),
            cause: ending.cause,
            is_cut_off: ended.as_ref().is_some_and(|(it, _)| it.is_cut_off()),
            is_reset: ending.acks.is_none() && ended.as_ref().is_some_and(|(_, end)| is_reset(end)),
            is_resumable: ending.acks.is_some(),
            runs_command: self.stream.client.runs_command,
        };
        if ending.cause == CloseCause::Hung {
            return self.drop_hung(ending, facts, reading).await;
        }
        if let Some((_, ReadEnd::Lost(_))) = ended {
            ending.writer.abandon();
        }
        let (open, suspension) = (ending.open, ending.suspension(ended.as_ref()));
        let (is_reading, has_left) = (ended.is_none(), ending.cause == CloseCause::Left);
        let ended = match ended {
            Some((reader, _))
                if suspension == Some(Suspension::Moved)
                    && reader
                        .handler
                        .resumable
                        .as_ref()
                        .is_some_and(|it| it.is_paused()) =>
            {
                return self.hand_over(ending, facts, *reader).await;
            }
            ended => ended,
        };
        // Let the reader finish routing its current batch.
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
        let can_send_error = finished.socket.is_some() && suspension.is_none();
        let end = match (end, &mut reader.handler.resumable) {
            (_, Some(it)) if has_left => it.fault.take().map_or(ReadEnd::Ended, ReadEnd::Refused),
            (ReadEnd::Stopped, _) if finished.is_stuck && can_send_error => {
                let text = "The component acknowledged nothing within write_timeout";
                ReadEnd::Refused(StreamError::new(StreamCondition::ConnectionTimeout, text))
            }
            (end, _) => end,
        };
        let close_frame = self.choose_close_frame(open, facts, end, &finished);
        self.close_and_bounce(open, finished, reader, &close_frame, late)
            .await;
    }

    /// Ends a hung instance for good, and writes no more stanzas to it (contract B6).
    async fn drop_hung(
        &mut self,
        ending: ClosingStream<'_>,
        facts: EndFacts,
        reading: impl Future<Output = StoppedReader<Q::Session>>,
    ) {
        let (open, reason) = (ending.open, ending.reason());
        ending.writer.abandon();
        let releasing = self.release(&open.authenticated.component, None);
        let ((reader, _), ()) = tokio::join!(reading, releasing);
        let mut finished = self.flush_outbox(&open.outbox, reason, ending.writer).await;
        let text = match open.outbox.meter().is_connector_silent() {
            true => "The connector did not respond",
            false => "The component did not reply to pings within ping_timeout",
        };
        let error = StreamError::new(StreamCondition::ConnectionTimeout, text);
        let close_frame = self.choose_close_frame(open, facts, ReadEnd::Refused(error), &finished);
        finished.is_stuck = true;
        self.close_and_bounce(open, finished, reader, &close_frame, LateInput::Discard)
            .await;
    }

    async fn flush_plain(
        &self,
        ending: ClosingStream<'_>,
        suspension: Option<Suspension>,
        reading: impl Future<Output = StoppedReader<Q::Session>>,
        is_reading: bool,
    ) -> (StoppedReader<Q::Session>, WriterOutcome, LateInput) {
        let (outbox, reason) = (&ending.open.outbox, ending.reason());
        let releasing = self.release(&ending.open.authenticated.component, suspension);
        // Unless it is closed already, the outbox stays open for responses to the last stanzas.
        let ((reader, end), finished) = if is_reading && outbox.close_reason().is_some() {
            releasing.await;
            tokio::join!(reading, self.flush_outbox(outbox, reason, ending.writer))
        } else {
            let (mut ended, ()) = tokio::join!(reading, releasing);
            if reason == CloseReason::SystemShutdown {
                ended = FairShare::new(Box::pin(Self::read_remaining(ended, outbox))).await;
            }
            (
                ended,
                self.flush_outbox(outbox, reason, ending.writer).await,
            )
        };
        // The component may have sent more stanzas before it sees the close.
        let has_more = matches!(end, ReadEnd::Stopped)
            && match outbox.close_reason() {
                // Without a reset text, the component is no longer authorised to send.
                Some(CloseReason::Reset) => outbox.reset_text().is_some(),
                Some(CloseReason::SystemShutdown) => {
                    reader.handler.session.until_answered().is_none()
                }
                _ => true,
            };
        ((reader, end), finished, late_input(has_more))
    }

    /// Flushes only while the client can still acknowledge.
    async fn flush_resumable(
        &self,
        ending: ClosingStream<'_>,
        suspension: Option<Suspension>,
        reading: impl Future<Output = StoppedReader<Q::Session>>,
    ) -> (StoppedReader<Q::Session>, WriterOutcome, LateInput) {
        let (outbox, reason) = (&ending.open.outbox, ending.reason());
        // In all other cases, the client may already have declared its remaining stanzas uncertain.
        let has_more = ending.cause != CloseCause::Revoked
            && (outbox.reset_text().is_some()
                || outbox.close_reason() == Some(CloseReason::Disconnected));
        let (flushed, abandon) = (CancellationToken::new(), ending.writer.abandon_token());
        let listening = async {
            let (mut reader, end) = reading.await;
            if let Some(resumable) = reader.handler.resumable.as_mut().filter(|_| !has_more) {
                resumable.fence();
            }
            FairShare::new(Box::pin(reader.read_until(&flushed))).await;
            // An abandoned writer closes the outbox too, but without the reason.
            outbox.close(reason);
            abandon.cancel();
            (reader, end)
        };
        let flushing = async {
            let _stop_listening = flushed.drop_guard_ref();
            self.release(&ending.open.authenticated.component, suspension)
                .await;
            self.flush_outbox(outbox, reason, ending.writer).await
        };
        let (ended, finished) = tokio::join!(listening, flushing);
        let has_more = has_more && matches!(ended.1, ReadEnd::Stopped);
        (ended, finished, late_input(has_more))
    }

    /// Ends the stream of a paused client so that it can resume elsewhere without loss.
    async fn hand_over(
        &mut self,
        ending: ClosingStream<'_>,
        facts: EndFacts,
        reader: Reader<ComponentHandler<Q::Session>>,
    ) {
        let (open, reason) = (ending.open, ending.reason());
        // Other clients that are moving may be waiting for this one's acknowledgements.
        let (mut reader, mut session) = reader.map_handler(|handler| {
            let paused = ComponentHandler {
                rule: handler.rule,
                settings: handler.settings,
                session: NoSession,
                outbox: handler.outbox,
                resumable: handler.resumable,
                pings: handler.pings,
                ping_key: handler.ping_key,
            };
            (paused, handler.session)
        });
        let abandon = ending.writer.abandon_token();
        let flushing = async {
            let unsent = session.recall().await;
            drop(session);
            self.release(&open.authenticated.component, Some(Suspension::Moved))
                .await;
            (
                unsent,
                self.flush_outbox(&open.outbox, reason, ending.writer).await,
            )
        };
        let (unsent, finished) = read_during(&mut reader, &abandon, flushing).await;
        let mut close_frame = self.choose_close_frame(open, facts, ReadEnd::Stopped, &finished);
        if let Some(resumable) = &reader.handler.resumable
            && open.outbox.acknowledge_input(u64::MAX)
        {
            let bounces_unconfirmed =
                facts.runs_command && open.pings.as_ref().is_some_and(|it| it.has_unhandled());
            close_frame.bytes =
                resumable.hand_over(&unsent, bounces_unconfirmed, &close_frame.bytes);
        }
        drop(unsent);
        self.close_and_bounce(open, finished, reader, &close_frame, LateInput::Discard)
            .await;
    }

    /// Closes the connection and bounces the unacknowledged and unhandled stanzas.
    async fn close_and_bounce(
        &self,
        open: &RegisteredStream,
        finished: WriterOutcome,
        input: impl ClosingReader,
        close_frame: &CloseFrame,
        late: LateInput,
    ) {
        let reason = open.outbox.close_reason();
        // A component that closes its own stream may read the rest slowly (contract P2).
        let is_orderly = reason == Some(CloseReason::Ended) && !close_frame.is_fault();
        let deadline = is_orderly.then(|| Instant::now() + self.settings.fixed().write_timeout);
        let is_stuck = finished.is_stuck;
        let close = ClosePolicy {
            frame: close_frame,
            late,
            count_timeout: async {
                match reason {
                    Some(CloseReason::Replaced) => sleep(REPLACED_FLUSH_TIMEOUT).await,
                    _ if is_stuck => {}
                    _ => self.linger(sleep(FINAL_COUNT_TIMEOUT), deadline).await,
                }
            },
            tcp_timeout: self.linger(sleep(FINAL_ACK_TIMEOUT), deadline),
        };
        let bounce = |mut unacknowledged| {
            if open.outbox.resumable_stream().is_some() {
                repeat_bounces(&mut unacknowledged, &open.outbox, &*self.shared.router);
            }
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
    fn choose_close_frame(
        &mut self,
        open: &RegisteredStream,
        facts: EndFacts,
        end: ReadEnd,
        finished: &WriterOutcome,
    ) -> CloseFrame {
        let silent = finished
            .is_silent
            .then(|| "its host stopped acknowledging".to_owned());
        let lost = silent.or_else(|| end.lost());
        let is_stuck = finished.is_stuck || is_timeout(&end);
        let outbox = &open.outbox;
        let close_frame = match end {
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
        self.log_end(component, outbox, facts, &close_frame, lost, is_stuck);
        close_frame
    }

    /// Reports the end of the stream to the metrics, the log and the observer.
    fn log_end(
        &self,
        component: &Component,
        outbox: &Outbox,
        facts: EndFacts,
        close_frame: &CloseFrame,
        lost: Option<String>,
        is_stuck: bool,
    ) {
        self.shared.port.metrics.count_close(close_frame);
        let (kind, why) = facts.explain(outbox, close_frame, lost, is_stuck);
        self.log(kind, Some(&component.domain), &why);
        if let Some(observer) = outbox.meter().observer() {
            // The text of a fault may quote a stanza, and is for the log alone.
            let why = match &close_frame.error {
                Some(error) if kind == PeerEventKind::StreamFailed => {
                    format!("it sent invalid input ({})", error.condition)
                }
                _ => why,
            };
            let is_hung = matches!(kind, PeerEventKind::Hung | PeerEventKind::Stuck);
            observer.closed(self.peer, &why, is_hung, facts.at);
        }
    }

    /// While the node stops, reads until the component pauses and then waits for the responses, if
    /// it could not receive them on another connection (contract D1).
    async fn read_remaining(
        (reader, end): StoppedReader<Q::Session>,
        outbox: &Outbox,
    ) -> StoppedReader<Q::Session> {
        if !matches!(end, ReadEnd::Stopped) || reader.handler.session.until_answered().is_none() {
            return (reader, end);
        }
        let (reader, end) = reader.run_until_pause(closing::DRAIN_TIMEOUT).await;
        if !matches!(end, ReadEnd::Lost(_))
            && let Some(responses) = reader.handler.session.until_answered()
        {
            tokio::select! {
                () = responses => {}
                () = outbox.until_stalled(STALL_TIMEOUT) => {}
                () = sleep(LAST_RESPONSE_TIMEOUT) => {}
            }
        }
        (reader, end)
    }

    /// Closes the outbox, flushes it within a timeout, and returns the rest to the router.
    async fn flush_outbox(
        &self,
        outbox: &Arc<Outbox>,
        reason: CloseReason,
        writer: WriterTask,
    ) -> WriterOutcome {
        outbox.close(reason);
        // A successor is waiting for whatever this connection does not take at once.
        let limit = match outbox.close_reason() {
            Some(CloseReason::Replaced | CloseReason::Disconnected) => {
                REPLACED_FLUSH_TIMEOUT.min(self.settings.fixed().flush_timeout)
            }
            _ => self.settings.fixed().flush_timeout,
        };
        let mut finished = writer
            .finish(Flush::Within(limit))
            .await
            .unwrap_or_default();
        finished.unwritten.extend(outbox.finish());
        self.return_undelivered(outbox, std::mem::take(&mut finished.unwritten))
            .await;
        finished
    }
}

fn is_timeout(end: &ReadEnd) -> bool {
    matches!(end, ReadEnd::Lost(error) if error.kind() == ErrorKind::TimedOut)
}

fn is_reset(end: &ReadEnd) -> bool {
    matches!(end, ReadEnd::Lost(error) if error.kind() == ErrorKind::ConnectionReset)
}

const fn late_input(is_routed: bool) -> LateInput {
    match is_routed {
        true => LateInput::Route,
        false => LateInput::Discard,
    }
}
