//! Serves an open stream, from the handshake until something ends it (contract D, S10, S12).

use std::pin::pin;
use std::sync::Arc;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::causes::CloseCause;
use super::ending::ClosingStream;
use super::handler::ComponentHandler;
use super::heartbeats::{PermitSource, until_passed_over};
use super::pings::Pings;
use super::resumable::{MOVE, RECEIVE_BUFFER, ResumableInput, stanza_acks};
use super::{ComponentConnection, RegisteredStream, new_framer};
use crate::WhenWoken;
use crate::component::registrar::Registrar;
use crate::component::resumption::Admission;
use crate::component::router::Router;
use crate::component::stream::Authenticated;
use crate::meter::PingStanding;
use crate::outbox::Outbox;
use crate::ping::PingSource;
use crate::port::{Gauge, PeerEventKind};
use crate::timers::{LAST_INPUT_TIMEOUT, MOVE_TIMEOUT};
use crate::wire::{
    AckTracker, ReadHalf, Reader, StanzaAcks, Transport, WriteHalf, Writer, WriterTask,
};
use crate::xmpp::SenderRule;

impl<R: Registrar, Q: Router> ComponentConnection<R, Q> {
    /// Runs the reader and the writer until the stream or the connection ends, and then closes
    /// both.
    pub(super) async fn serve(&mut self, open: &RegisteredStream, transport: Box<Transport>) {
        let component = &open.authenticated.component;
        let shared = Arc::clone(&self.shared);
        let _components = Gauge::new(&shared.port.metrics.components);
        self.log(PeerEventKind::Connected, Some(&component.domain), "");
        let supervised = self.stream.client.runs_command.then_some(&shared.registrar);
        let supervision = supervised.and_then(|it| it.supervise(component, self.id));
        let sends_heartbeats = self.stream.client.sends_heartbeats;
        let permits = (supervision.clone()).map(|it| PermitSource::new(it, sends_heartbeats));
        let listed = permits.as_ref().and_then(|it| shared.permits.insert(it));
        if let Some(count) = transport.tls_input() {
            open.outbox.meter().line.count_tls_input(count);
        }
        let acks = (open.admission == Admission::Resumable).then(|| {
            transport.limit_receive_buffer(RECEIVE_BUFFER);
            let registrar = Arc::clone(&shared.registrar);
            stanza_acks(
                registrar,
                (permits.clone(), listed.as_ref().map(|it| it.announcement())),
                Arc::clone(&open.outbox),
                self.settings.fixed().write_timeout,
            )
        });
        // A stream is read until its client has paused, or has replied to a last ping.
        let stop = match acks.is_some() || open.pings.is_some() {
            true => CancellationToken::new(),
            false => shared.port.stop.token.child_token(),
        };
        let (writer, mut reading) = {
            let Transport { reading, writing } = *transport;
            let writer = self.writer(writing, open, acks.clone());
            let writer = WriterTask::spawn(writer, CancellationToken::new());
            let mut reader = self.reader(reading, open);
            reader.handler.resumable = acks
                .clone()
                .map(|it| ResumableInput::new(it, supervision, stop.clone()));
            (writer, reader.run_fairly(stop.clone()))
        };
        let mut is_hung = false;
        let ended = {
            let interrupted = pin!(async {
                let hung = async {
                    let (pings, registrar) = (open.pings.as_ref()?, &*shared.registrar);
                    let reloads = shared.port.config.subscribe();
                    Box::pin(pings.until_hung(
                        registrar,
                        component,
                        &open.outbox,
                        acks.as_ref(),
                        reloads,
                    ))
                    .await;
                    Some(())
                };
                let frozen = async {
                    let heartbeats = (
                        acks.as_ref()?,
                        permits.as_ref().filter(|_| sends_heartbeats)?,
                    );
                    let (registrar, instance) = (&*shared.registrar, (component, self.id));
                    Box::pin(until_passed_over(
                        registrar,
                        instance,
                        &open.outbox,
                        heartbeats,
                    ))
                    .await;
                    Some(())
                };
                tokio::select! {
                    Some(()) = hung => is_hung = true,
                    Some(()) = frozen => is_hung = true,
                    _ = open.outbox.closed() => {}
                    () = self.until_stopping(open, acks.as_ref()) => {}
                    () = self.until_invalid(&open.authenticated) => {}
                }
            });
            tokio::select! {
                ended = &mut reading => Some(ended),
                () = WhenWoken::new(interrupted) => None,
            }
        };
        stop.cancel();
        drop(listed);
        let resumable = ended
            .as_ref()
            .and_then(|it| it.0.handler.resumable.as_ref());
        let ending = ClosingStream {
            open,
            cause: match self.cause(&open.authenticated) {
                _ if is_hung => CloseCause::Hung,
                CloseCause::Revoked => CloseCause::Revoked,
                _ if resumable.is_some_and(|it| it.has_left()) => CloseCause::Left,
                cause => cause,
            },
            writer,
            acks,
        };
        // Boxed so that an open stream reserves no memory for closing.
        Box::pin(self.close(ending, reading, ended)).await;
    }

    /// Ready when the listener stops. A resumable stream gets time to pause, which ends its reader.
    async fn until_stopping(&self, open: &RegisteredStream, acks: Option<&StanzaAcks>) {
        self.shared.port.stop.token.cancelled().await;
        if self.cause(&open.authenticated) == CloseCause::Revoked {
            return;
        }
        if let Some(pings) = &open.pings {
            Box::pin(pings.check_once_more(acks.is_some())).await;
        }
        if let Some(acks) = acks {
            Box::pin(request_pause(acks, &open.outbox)).await;
        }
    }

    /// Why the listener's current state requires the stream to close, if it does.
    fn cause(&self, authenticated: &Authenticated) -> CloseCause {
        let Authenticated { component, secret } = authenticated;
        let (stop, snapshot) = (&self.shared.port.stop, self.shared.port.config.snapshot());
        let latest = snapshot.resolve(component);
        let is_removed = self.settings.is_declared() && latest.declared.is_none();
        let is_overruled = snapshot
            .declarations
            .revokes(component, secret, snapshot.hosts());
        if is_removed || is_overruled || !authenticated.is_valid_under(&latest.config) {
            CloseCause::Revoked
        } else if stop.token.is_cancelled() {
            CloseCause::Stopping(stop.reason())
        } else if self.settings.must_register_again(&latest) {
            CloseCause::Reconfigured
        } else {
            CloseCause::Connection
        }
    }

    /// Ready when a reload requires the component to disconnect (contract A4).
    async fn until_invalid(&self, authenticated: &Authenticated) {
        let mut changes = self.shared.port.config.subscribe();
        while !matches!(
            self.cause(authenticated),
            CloseCause::Revoked | CloseCause::Reconfigured
        ) {
            // Cannot fail: the listener's configuration owns the sender.
            let _ = changes.changed().await;
        }
    }

    fn writer(
        &self,
        socket: WriteHalf,
        open: &RegisteredStream,
        acks: Option<StanzaAcks>,
    ) -> Writer {
        let registrar = Arc::clone(&self.shared.registrar);
        let component = open.authenticated.component.clone();
        let is_replaceable = move || registrar.has_instance_with(&component, PingStanding::Overdue);
        let mut acks = AckTracker::accepted(&socket, is_replaceable).counting(acks);
        acks.prober = open.pings.as_ref().map(Pings::prober);
        Writer {
            acks,
            socket,
            outbox: Arc::clone(&open.outbox),
            metrics: Arc::clone(&self.shared.port.metrics),
            keepalive: self.settings.fixed().keepalive,
            may_never_read: open.admission != Admission::Resumable,
            write_timeout: self.settings.fixed().write_timeout,
            size_limit: None,
        }
    }

    fn reader(
        &mut self,
        socket: ReadHalf,
        open: &RegisteredStream,
    ) -> Box<Reader<ComponentHandler<Q::Session>>> {
        let config = self.settings.fixed();
        let (component, outbox) = (&open.authenticated.component, &open.outbox);
        let handler = ComponentHandler {
            rule: SenderRule {
                domain: component.domain.clone(),
                is_subdomain: component.is_subdomain,
                hosts: Arc::clone(&config.hosts),
                check_from: config.check_from,
            },
            settings: Arc::clone(&self.settings),
            session: self.shared.router.session(Arc::clone(outbox)),
            outbox: Arc::clone(outbox),
            resumable: None,
            pings: open.pings.clone(),
            ping_key: open.ping_key,
        };
        let framer = self
            .framer
            .take()
            .map_or_else(|| new_framer(config), |framer| *framer);
        let (shaper, metrics) = (self.shaper.clone(), Arc::clone(&self.shared.port.metrics));
        let mut reader = Reader::new(socket, framer, handler, Arc::clone(outbox), shaper, metrics);
        reader.buffer = std::mem::take(&mut self.buffer);
        reader
    }
}

/// Sends `<move/>`. Ready when the client has had enough time to pause.
async fn request_pause(acks: &StanzaAcks, outbox: &Outbox) {
    acks.notify(MOVE);
    let began = Instant::now();
    let (mut last_input, mut bytes) = (began, outbox.meter().counts().bytes_in);
    while last_input.elapsed() < MOVE_TIMEOUT && began.elapsed() < LAST_INPUT_TIMEOUT {
        sleep(MOVE_TIMEOUT / 20).await;
        let before = std::mem::replace(&mut bytes, outbox.meter().counts().bytes_in);
        if bytes > before || acks.is_reader_behind() {
            last_input = Instant::now();
        }
    }
}
