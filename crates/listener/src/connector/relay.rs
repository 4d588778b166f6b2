//! Runs a [`ConnectorSession`] on the component's socket and on one node's socket after another.

use std::future::{pending, poll_fn};
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{BoxStream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::dial::{ClosingGuard, ConfiguredNode, DialContext, NodeDialer, leases, reset};
use super::header::ComponentHeader;
use super::login::Login;
use super::secrets::PasswordFiles;
use super::session::ConnectorSession;
use super::status::SessionGauge;
use super::suspend::SuspendMeter;
use crate::component::HANDSHAKE;
use crate::timers::WRITE_TIMEOUT;
use crate::wire::{Transport, closing, is_hung_up, is_reset};
use crate::xmpp::{CloseFrame, Domain, Tree};

const READ_SIZE: usize = 64 * 1024;

struct NodeConnection {
    transport: Transport,
    /// TLS may hold written bytes.
    needs_flush: bool,
    /// A second connection, while the leases on this one come late.
    leases: Option<BoxStream<'static, Tree>>,
}

impl NodeConnection {
    fn tls_input(&self) -> Option<u64> {
        Some(self.transport.tls_input()?.load(Ordering::Relaxed))
    }
}

pub(super) struct SessionRelay {
    pub(super) session: ConnectorSession,
    domain: Domain,
    dial_context: Arc<DialContext>,
    /// `None` while a supervised command is not connected.
    component: Option<Transport>,
    upstream: Option<NodeConnection>,
    dialer: NodeDialer,
    gauge: SessionGauge,
    closing: Option<ClosingGuard>,
    /// Present for a supervised command.
    suspends: Option<SuspendMeter>,
}

impl SessionRelay {
    pub(super) fn new(component: Transport, login: Login, dial_context: Arc<DialContext>) -> Self {
        let now = Instant::now();
        let mut session = ConnectorSession::new(login.header.clone(), dial_context.timeout, now);
        session.component_input(&login.input, now);
        let (domain, context) = (login.domain.clone(), Arc::clone(&dial_context));
        let mut dialer = NodeDialer::new(domain, login.header, (login.secret, None), context);
        if let Some(first) = login.first_node {
            dialer.continue_from(*first, &mut session);
        }
        Self {
            session,
            domain: login.domain,
            component: Some(component),
            upstream: None,
            dialer,
            gauge: SessionGauge::new(&dial_context.status),
            dial_context,
            closing: None,
            suspends: None,
        }
    }

    /// Runs until the component's stream has ended. Cancelling `stop` ends it.
    pub(super) async fn run(mut self, stop: &CancellationToken) {
        let mut timer = pin!(sleep(Duration::ZERO));
        let relaying = poll_fn(|cx| self.poll(cx, timer.as_mut()));
        if stop.run_until_cancelled(relaying).await.is_none() {
            self.session.stop(Instant::now());
            poll_fn(|cx| self.poll(cx, timer.as_mut())).await;
        }
        self.log_end(stop.is_cancelled());
        self.close().await;
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>, mut timer: Pin<&mut Sleep>) -> Poll<()> {
        let mut buffer = [MaybeUninit::uninit(); READ_SIZE];
        loop {
            let now = Instant::now();
            // Input comes before timers, so that a node whose data is waiting does not count as
            // silent.
            let mut has_progressed = self.read_component(cx, &mut buffer, now);
            self.close_detached();
            has_progressed |= self.read_node(cx, &mut buffer, now);
            has_progressed |= self.read_leases(cx, now);
            self.report_suspend();
            self.session.advance(now);
            if !self.session.has_node() {
                self.upstream = None;
            }
            if self.closing.is_none() && self.session.is_closing() {
                self.closing = Some(self.dial_context.mark_closing(&self.domain));
            }
            has_progressed |= self.poll_dial(cx, now);
            if self.session.is_ended() {
                return Poll::Ready(());
            }
            has_progressed |= self.write_node(cx);
            has_progressed |= self.write_component(cx, now);
            if has_progressed {
                continue;
            }
            if self.session.is_active() {
                self.gauge.set(self.session.need().is_none());
            }
            let Some(deadline) = self.session.deadline() else {
                return Poll::Pending;
            };
            // A timer that fires early costs less than moving it for every stanza.
            if timer.is_elapsed() || deadline < timer.deadline() {
                timer.as_mut().reset(deadline);
            }
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
    }

    fn read_component(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut [MaybeUninit<u8>],
        now: Instant,
    ) -> bool {
        let Some(component) = &mut self.component else {
            return false;
        };
        if !self.session.wants_component_input() && is_hung_up(&component.writing) {
            self.session.component_hung_up(now);
        }
        if self.session.is_component_hung_up() && is_reset(&component.reading) {
            self.session.component_gone(now);
        }
        if !self.session.wants_component_input() {
            return false;
        }
        let mut buffer = ReadBuf::uninit(buffer);
        match Pin::new(&mut component.reading).poll_read(cx, &mut buffer) {
            Poll::Pending => return false,
            Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                self.session.component_input(buffer.filled(), now);
            }
            Poll::Ready(read) => {
                if read.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset) {
                    tracing::warn!(
                        event = "connector_component_reset",
                        domain = %self.domain,
                        "The component reset its connection: its last stanzas may be lost"
                    );
                }
                self.session.component_closed(now);
            }
        }
        true
    }

    fn read_node(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut [MaybeUninit<u8>],
        now: Instant,
    ) -> bool {
        let wanted = self.session.wants_node_input();
        let Some(upstream) = self.upstream.as_mut().filter(|_| wanted) else {
            return false;
        };
        let mut buffer = ReadBuf::uninit(buffer);
        let tls_input = upstream.tls_input();
        match Pin::new(&mut upstream.transport.reading).poll_read(cx, &mut buffer) {
            Poll::Pending if upstream.tls_input() == tls_input => return false,
            Poll::Pending => self.session.node_input_pending(now),
            Poll::Ready(Err(error)) => self.session.node_lost(error.to_string(), now),
            Poll::Ready(Ok(())) if buffer.filled().is_empty() => {
                let cause = "the node closed the connection".to_owned();
                self.session.node_lost(cause, now);
            }
            Poll::Ready(Ok(())) => {
                self.report_suspend();
                self.session.node_input(buffer.filled(), now);
            }
        }
        true
    }

    fn read_leases(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let Some(upstream) = &mut self.upstream else {
            return false;
        };
        let Some(key) = self.session.late_leases(now) else {
            upstream.leases = None;
            return false;
        };
        if upstream.leases.is_none() {
            let header = ComponentHeader::for_leases(&self.domain, key);
            upstream.leases = self.dialer.last_node().map(|node| leases(node, header));
        }
        let polled = upstream.leases.as_mut().map(|it| it.poll_next_unpin(cx));
        let Some(Poll::Ready(Some(element))) = polled else {
            return false;
        };
        self.report_suspend();
        self.session.lease_input(&element, now);
        true
    }

    fn write_node(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(upstream) = &mut self.upstream else {
            return false;
        };
        let mut socket = Pin::new(&mut upstream.transport.writing);
        let bytes = self.session.for_node();
        if bytes.is_empty() {
            upstream.needs_flush = upstream.needs_flush && socket.poll_flush(cx).is_pending();
            return false;
        }
        let Poll::Ready(written) = socket.as_mut().poll_write(cx, bytes) else {
            return false;
        };
        upstream.needs_flush = true;
        // Reading reports the loss, after any stream error that explains it.
        self.session.wrote_to_node(written.unwrap_or(bytes.len()));
        true
    }

    fn write_component(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let bytes = self.session.for_component();
        let Some(component) = self.component.as_mut().filter(|_| !bytes.is_empty()) else {
            return false;
        };
        let length = bytes.len();
        let Poll::Ready(written) = Pin::new(&mut component.writing).poll_write(cx, bytes) else {
            return false;
        };
        if bytes == HANDSHAKE {
            component.acknowledge_promptly();
        }
        if written.is_err() {
            self.session.component_gone(now);
        }
        // A command gets these bytes on its next connection.
        let discarded = if self.session.has_command() {
            0
        } else {
            length
        };
        self.session
            .wrote_to_component(written.unwrap_or(discarded), now);
        true
    }

    fn poll_dial(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let Poll::Ready(joined) = self.dialer.poll(cx, &mut self.session, now) else {
            return false;
        };
        if let Some(joined) = joined {
            let previous = self.upstream.replace(NodeConnection {
                transport: joined.transport,
                needs_flush: false,
                leases: None,
            });
            if let Some(previous) = previous {
                reset(previous.transport);
            }
            self.report_suspend();
            self.session.accepted(joined.accepted, now);
        }
        true
    }

    fn log_end(&self, is_stopping: bool) {
        let (domain, undelivered) = (&self.domain, self.session.undelivered());
        let failure = self.session.failure().filter(|_| !is_stopping);
        if failure.is_none() && undelivered == 0 {
            return tracing::info!(
                event = "connector_disconnected",
                %domain,
                "Component disconnected"
            );
        }
        let reason = failure.map_or_else(|| self.session.cause().to_owned(), ToString::to_string);
        tracing::warn!(
            event = "connector_stream_ended",
            %domain, %reason, undelivered,
            "Ended a component's stream"
        );
    }

    /// Writes the rest of the component's stream and closes its socket.
    async fn close(self) {
        let Self {
            mut session,
            component,
            upstream,
            dialer,
            gauge,
            closing,
            ..
        } = self;
        drop((upstream, dialer, gauge, closing));
        let Some(mut component) = component else {
            return;
        };
        let flush = async {
            while !session.for_component().is_empty() {
                let write = component.writing.write(session.for_component());
                let written = timeout(WRITE_TIMEOUT, write).await??;
                session.wrote_to_component(written, Instant::now());
            }
            io::Result::Ok(())
        };
        // A component that is blocked in a write does not read. One that writes without end never
        // will.
        let discard = async {
            if let Ok(true) = closing::drain(&mut component.reading).await {
                pending().await
            }
        };
        let is_flushed = tokio::select! {
            flushed = flush => flushed.is_ok(),
            () = discard => false,
        };
        if is_flushed {
            let nothing = CloseFrame {
                bytes: Bytes::new(),
                error: None,
            };
            closing::close(component, &nothing).await;
        }
    }
}

// === a supervised command ===

impl SessionRelay {
    pub(super) fn for_command(
        domain: Domain,
        files: Arc<PasswordFiles>,
        dial_context: Arc<DialContext>,
    ) -> Self {
        let header = ComponentHeader::for_command(&domain);
        let secret = (files.secrets().swap_remove(0), Some(files));
        Self {
            session: ConnectorSession::for_command(
                header.clone(),
                dial_context.timeout,
                Instant::now(),
            ),
            domain: domain.clone(),
            component: None,
            upstream: None,
            dialer: NodeDialer::new(domain, header, secret, Arc::clone(&dial_context)),
            gauge: SessionGauge::new(&dial_context.status),
            dial_context,
            closing: None,
            suspends: Some(SuspendMeter::new()),
        }
    }

    /// Call it between reading a node's input and passing that on.
    fn report_suspend(&mut self) {
        if let Some(duration) = self.suspends.as_mut().and_then(SuspendMeter::take) {
            self.session.suspended(duration);
        }
    }

    pub(super) fn attach(&mut self, component: Transport, login: &Login) {
        self.component = Some(component);
        self.session.attach(&login.header);
        self.session.component_input(&login.input, Instant::now());
        self.close_detached();
    }

    pub(super) const fn has_component(&self) -> bool {
        self.component.is_some()
    }

    pub(super) fn is_component_hung_up(&self) -> bool {
        self.component
            .as_ref()
            .is_some_and(|it| is_hung_up(&it.writing))
    }

    pub(super) fn last_node(&self) -> Option<(Arc<ConfiguredNode>, SocketAddr)> {
        self.dialer.last_node()
    }

    /// Discards the command's input until it ends its stream. A closed socket would cut a graceful
    /// shutdown short.
    pub(super) async fn discard_input(self) {
        let Self {
            session,
            component,
            upstream,
            dialer,
            gauge,
            closing,
            ..
        } = self;
        drop((upstream, dialer, gauge, closing));
        let Some(mut component) = component else {
            return;
        };
        let discard = async {
            let mut input = Vec::new();
            while !input.trim_ascii_end().ends_with(b"stream>") {
                input.drain(..input.len().saturating_sub(16));
                input.reserve(READ_SIZE);
                if !matches!(component.reading.read_buf(&mut input).await, Ok(1..)) {
                    break;
                }
            }
        };
        let (_, ()) = tokio::join!(
            component.writing.write_all(session.for_component()),
            discard
        );
        close_with(component, "</stream:stream>".into());
    }

    fn close_detached(&mut self) {
        if let Some(bytes) = self.session.take_closing_bytes()
            && let Some(component) = self.component.take()
        {
            close_with(component, bytes);
        }
    }
}

/// Writes `bytes` and closes the socket, in the background.
pub(super) fn close_with(transport: Transport, bytes: BytesMut) {
    let close_frame = CloseFrame {
        bytes: bytes.freeze(),
        error: None,
    };
    tokio::spawn(async move { closing::close(transport, &close_frame).await });
}
