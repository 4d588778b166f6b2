//! An uplink's connection: opens the stream, runs its reader and writer, and closes it.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::sync::CancellationToken;

use super::acks::{self, InputAcks};
use super::fault::{HostEnd, HostError, HostFault};
use super::handshake::{HostHandshake, is_switchyard};
use super::host_router::{HostRouter, UplinkHandler};
use super::last_bounces::write_last_bounces;
use super::probes::Probes;
use super::server_type::ServerType;
use super::silence::{self, Silence};
use crate::component::{Router, bounce_unacknowledged, repeat_bounces, return_undelivered};
use crate::outbox::{CloseReason, Delivery, Outbox};
use crate::ping::PingSource;
use crate::port::{ListenerMetrics, sockets};
use crate::system::{SocketOption, TcpStream};
use crate::timers::{FINAL_ACK_TIMEOUT, FLUSH_TIMEOUT, KEEPALIVE, OUTAGE_TIMEOUT, WRITE_TIMEOUT};
use crate::wire::{
    AckTracker, ClosePolicy, ClosingReader, DialError, FINAL_COUNT_TIMEOUT, Flush, Initiator,
    LateInput, NegotiationTimeouts, ReadEnd, ReadHalf, Reader, Responder, Shaper, Transport,
    WriteHalf, Writer, WriterTask, close_stream, with_tcp,
};
use crate::xmpp::xml::Limits;
use crate::xmpp::{CloseFrame, SenderRule};

const CLOSING_TAG: &[u8] = b"</stream:stream>";

/// The parameters for connecting to a server as its component.
#[derive(Clone)]
pub struct HostDial {
    /// The component's domain and secret.
    pub joining: HostHandshake,
    /// The configuration and server name for direct TLS. `None` for plain text.
    pub tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    /// The deadline for TLS and the handshake together.
    pub deadline: Instant,
}

/// A stream on which a server has accepted this node as a component.
pub struct HostStream {
    conversation: Initiator,
    server_type: Option<ServerType>,
    is_acknowledged: bool,
    probes: Option<Arc<Probes>>,
    read_only: ReadOnly,
    silence: Option<watch::Sender<Option<Silence>>>,
}

/// See [`HostStream::read_only_after`].
#[derive(Default)]
struct ReadOnly {
    trigger: CancellationToken,
    last: Bytes,
}

impl ReadOnly {
    /// Once triggered, writes the last stanza and never returns, unless the write fails.
    async fn linger(&self, socket: Option<&mut (impl AsyncWriteExt + Unpin)>) {
        if let Some(socket) = socket
            && self.trigger.is_cancelled()
            && socket.write_all(&self.last).await.is_ok()
            && socket.flush().await.is_ok()
        {
            std::future::pending::<()>().await;
        }
    }
}

impl HostStream {
    /// Opens a stream on `socket` and completes the handshake.
    ///
    /// # Errors
    ///
    /// When the server does not accept the connection.
    pub async fn connect_on(socket: TcpStream, dial: HostDial) -> Result<Self, HostError> {
        let header_by = dial.deadline;
        Self::connect_checked(socket, dial, header_by, async { Ok(()) }).await
    }

    /// Like [`Self::connect_on`], with an earlier deadline for the server's header. If Switchyard
    /// responds, `check` must succeed before the handshake.
    pub async fn connect_checked(
        socket: TcpStream,
        dial: HostDial,
        header_by: Instant,
        check: impl Future<Output = Result<(), HostError>>,
    ) -> Result<Self, HostError> {
        let joining = dial.joining.clone();
        let opening = timeout_at(header_by, async {
            let mut conversation = Self::open_stream(socket, dial).await?;
            let header = conversation.header_and_bytes().await?;
            Ok((conversation, header))
        });
        let (mut conversation, (bytes, header)) =
            opening.await.unwrap_or(Err(DialError::TimedOut))?;
        if is_switchyard(&bytes, &header) {
            check.await?;
        }
        let stream_id = header.id.as_deref().unwrap_or_default();
        let handshake = acks::announce(&joining.header(&header)?, stream_id);
        conversation.write(&handshake).await?;
        let reply = conversation.element().await;
        let reply = reply.map_err(|error| HostError::new(HostFault::Closed, error))?;
        joining
            .accepted(&reply)
            .map_err(|error| HostError::new(HostFault::of(&reply), error))?;
        Ok(Self {
            conversation,
            server_type: ServerType::guess(stream_id),
            is_acknowledged: acks::is_offer(&reply),
            probes: None,
            read_only: ReadOnly::default(),
            silence: None,
        })
    }

    /// Checks that a component port responds on `socket`. It sends no handshake, so the server
    /// keeps the domain's connection.
    pub async fn check(socket: TcpStream, dial: HostDial) -> Result<(), HostError> {
        let joining = dial.joining.clone();
        let mut conversation = Self::open_stream(socket, dial).await?;
        joining.header(&conversation.header().await?)?;
        let _already_closed = conversation.write(CLOSING_TAG).await;
        Ok(())
    }

    async fn open_stream(socket: TcpStream, dial: HostDial) -> Result<Initiator, DialError> {
        if let Err(error) = sockets::set_options(socket.socket(), WRITE_TIMEOUT) {
            tracing::debug!(%error, "Socket options not set");
        }
        let HostDial {
            joining,
            tls,
            deadline,
        } = dial;
        let transport = match tls {
            Some((tls, name)) => Transport::dial_tls(socket, tls, name, deadline)
                .await
                .map_err(|failure| DialError::Tls(failure.to_string()))?,
            None => Transport::tcp(socket),
        };
        let timeouts = NegotiationTimeouts {
            response: WRITE_TIMEOUT,
            deadline,
        };
        let mut conversation = Initiator::new(transport, Limits::routed(), timeouts);
        conversation.write(&joining.open()).await?;
        Ok(conversation)
    }

    /// See [`ServerType::guess`].
    #[must_use]
    pub const fn server_type(&self) -> Option<ServerType> {
        self.server_type
    }

    /// Whether the server keeps its stanzas until this node acknowledges them.
    #[must_use]
    pub const fn is_acknowledged(&self) -> bool {
        self.is_acknowledged
    }

    /// Makes [`Self::exchange`] send `probes`. If the server returns them, it is dropped when it stops
    /// doing so, and the stanzas that it has not confirmed in the end count as unacknowledged.
    #[must_use]
    pub fn probed_by(mut self, probes: &Arc<Probes>) -> Self {
        self.probes = Some(Arc::clone(probes));
        self
    }

    /// Accepts the server's stanzas of up to `bytes`, if that is above the usual limit.
    #[must_use]
    pub fn accept_stanzas_up_to(mut self, bytes: usize) -> Self {
        let limit = &mut self.conversation.framer.limits.max_stanza_size;
        *limit = u32::try_from(bytes).unwrap_or(u32::MAX).max(*limit);
        self
    }

    /// Keeps the connection of a silent server, and leaves it to the receiver of `reports` to end it.
    #[must_use]
    pub fn report_silence(mut self, reports: watch::Sender<Option<Silence>>) -> Self {
        let writing = &self.conversation.transport.writing;
        if let Err(error) = with_tcp(writing, |it| sockets::set_options(it, OUTAGE_TIMEOUT)) {
            tracing::debug!(%error, "Socket options not set");
        }
        self.silence = Some(reports);
        self
    }

    /// When `trigger` is cancelled, [`Self::exchange`] closes and flushes the outbox and writes `last`.
    /// The stream then stays open for reading, so that the server has a route until another
    /// connection replaces this one.
    #[must_use]
    pub fn read_only_after(mut self, trigger: CancellationToken, last: Bytes) -> Self {
        // No acknowledgement can follow, and the replacement must not make the server bounce anything.
        let last = match self.is_acknowledged {
            true => [acks::RELEASE, &last[..]].concat().into(),
            false => last,
        };
        self.read_only = ReadOnly { trigger, last };
        self
    }

    /// Writes the stanzas in `outbox` and passes the server's to `session`, until the server ends
    /// the stream, the connection breaks or `stop` is cancelled.
    ///
    /// After `stop`, the outbox is flushed for a few seconds. After `abandon`, nothing more is
    /// written. Finally the outbox is closed, and its remaining stanzas go to `router`. Returns the
    /// reason for the end, which may quote the server.
    pub async fn exchange(
        self,
        session: impl HostRouter,
        router: &Arc<impl Router>,
        outbox: Arc<Outbox>,
        metrics: Arc<ListenerMetrics>,
        stop: CancellationToken,
        abandon: CancellationToken,
    ) -> HostEnd {
        let is_shared = self.server_type.is_none_or(ServerType::shares_connections);
        self.conversation.transport.note_dialled(outbox.meter());
        let Initiator {
            transport: Transport { reading, writing },
            framer,
            buffer,
            ..
        } = self.conversation;
        let (probes, mut acks) = (self.probes.as_ref(), AckTracker::dialled(&writing));
        acks.prober = probes.map(Probes::prober);
        acks.responder = self.is_acknowledged.then(Responder::new);
        let input_acks =
            (acks.responder.clone()).map(|it| InputAcks::new(it, self.read_only.trigger.clone()));
        let (keeps_silent, reports) = (self.silence.is_some(), self.silence.unwrap_or_default());
        let tcp = probes.and_then(|_| with_tcp(&writing, |tcp| tcp.duplicate().ok()));
        let writer = Writer {
            acks,
            socket: writing,
            outbox: Arc::clone(&outbox),
            metrics: Arc::clone(&metrics),
            keepalive: KEEPALIVE,
            may_never_read: false,
            write_timeout: if keeps_silent {
                OUTAGE_TIMEOUT
            } else {
                WRITE_TIMEOUT
            },
            size_limit: None,
        };
        let writer = WriterTask::spawn(writer, abandon.clone());
        let handler = UplinkHandler {
            rule: SenderRule::for_server(),
            session,
            stream_error: None,
            probes: probes.cloned(),
            acks: input_acks,
        };
        let shaper = Shaper::unlimited();
        let mut reader = Reader::new(
            reading,
            framer.lenient(),
            handler,
            Arc::clone(&outbox),
            shaper,
            Arc::clone(&metrics),
        );
        reader.buffer = buffer;
        let stop_reading = CancellationToken::new();
        let mut reading = reader.run_fairly(stop_reading.clone());
        let mut silence = reports.subscribe();
        let ended = tokio::select! {
            ended = &mut reading => Some(ended),
            Some(never) = async { Some(silence::monitor(probes?, &outbox, tcp, &reports).await) } => match never {},
            _ = silence.wait_for(|it| it.is_some_and(|it| it.is_overdue)), if !keeps_silent => {
                abandon.cancel();
                None
            }
            _ = outbox.closed() => None,
            () = stop.cancelled() => None,
            () = self.read_only.trigger.cancelled() => None,
        };
        let is_silent = reports.borrow().is_some() && abandon.is_cancelled();
        outbox.close(CloseReason::Ended);
        let mut finishing = pin!(async {
            let mut finished = writer.finish(Flush::Within(FLUSH_TIMEOUT)).await?;
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = abandon.cancelled() => {}
                () = self.read_only.linger(finished.socket.as_mut()) => {}
            }
            Some(finished)
        });
        // Keep reading during the flush, because the server continues to send.
        let (ended, finished) = match ended {
            Some(ended) => (Some(ended), None),
            None => tokio::select! {
                ended = &mut reading => (Some(ended), None),
                finished = &mut finishing => (None, Some(finished)),
            },
        };
        let (mut reader, end) = match ended {
            Some(ended) => ended,
            None => {
                stop_reading.cancel();
                reading.await
            }
        };
        let is_silent = is_silent && matches!(end, ReadEnd::Stopped);
        if !matches!(end, ReadEnd::Stopped) {
            // The server discards input after it has ended the stream.
            abandon.cancel();
        }
        let finished = match finished {
            Some(finished) => finished,
            None => finishing.await,
        };
        let reason = match is_silent {
            true => HostEnd::new(HostFault::Silent, "the server stopped responding to probes"),
            false => reason(&reader.handler, &end),
        };
        let mut finished = finished.unwrap_or_default();
        finished.unwritten.extend(outbox.finish());
        let unwritten = std::mem::take(&mut finished.unwritten);
        return_undelivered(&outbox, unwritten, router, &metrics).await;
        let bounce = |mut unacknowledged| {
            repeat_bounces(&mut unacknowledged, &outbox, &**router);
            let mut stanzas = probes.map(|it| it.take_unconfirmed()).unwrap_or_default();
            stanzas.extend(unacknowledged);
            bounce_unacknowledged(stanzas, &**router)
        };
        // A handover fails if the server is frozen, and that writes to this connection when it thaws.
        let may_be_frozen = matches!(end, ReadEnd::Stopped)
            && self.read_only.trigger.is_cancelled()
            && reader.handler.session.is_last_route()
            && probes.is_some_and(|it| it.is_overdue() && !it.is_responsive());
        let bounces = match end {
            ReadEnd::Stopped if !is_silent => {
                write_last_bounces(&mut reader, &mut finished.socket).await
            }
            _ => Vec::new(),
        };
        if is_silent || may_be_frozen {
            for unconfirmed in bounces {
                reader.handler.session.reply(unconfirmed);
            }
            let unacknowledged = finished.outstanding.finish();
            // Such a server would handle the bounced stanzas after newer ones.
            let must_reset = is_shared && !unacknowledged.is_empty();
            reader.handler.session.replaced();
            reader.handler.acks.iter_mut().for_each(InputAcks::give_up);
            match finished.socket {
                Some(socket) if must_reset => {
                    let _already_closed =
                        with_tcp(&socket, |tcp| tcp.set(SocketOption::ResetOnClose));
                    drop(reader);
                }
                socket => drop(tokio::spawn(read_remainder(reader, socket))),
            }
            bounce(unacknowledged).await;
            return reason;
        }
        let is_confirmable = finished.socket.is_some();
        let last_ack = reader.handler.acks.as_ref().map(InputAcks::last_ack);
        let close_frame = CloseFrame {
            bytes: [last_ack.unwrap_or_default().as_bytes(), CLOSING_TAG]
                .concat()
                .into(),
            error: None,
        };
        let late = match end {
            ReadEnd::Stopped => LateInput::Route,
            _ => LateInput::Discard,
        };
        let final_ack = sleep(FINAL_ACK_TIMEOUT);
        let close = ClosePolicy {
            frame: &close_frame,
            late,
            count_timeout: async { sleep(FINAL_COUNT_TIMEOUT).await },
            // What no probe has confirmed bounces whatever TCP says. A stopping node keeps the
            // senders connected only briefly for that.
            tcp_timeout: async {
                if !probes.is_some_and(|it| it.has_replied() && it.is_overdue()) {
                    final_ack.await;
                }
            },
        };
        close_stream(
            finished,
            ClosingInput {
                reader,
                is_confirmable,
                bounces,
            },
            close,
            bounce,
        )
        .await;
        reason
    }
}

/// Closes the stream of a silent server, and routes what it has written if that still arrives.
/// Sends no FIN, on which a proxy may discard its buffers.
async fn read_remainder(
    reader: Box<Reader<UplinkHandler<impl HostRouter>>>,
    mut socket: Option<WriteHalf>,
) {
    let stop = CancellationToken::new();
    let closing = async {
        if let Some(socket) = &mut socket {
            let _already_closed = socket
                .write_all(CLOSING_TAG)
                .await
                .and(socket.flush().await);
        }
        std::future::pending::<()>().await;
    };
    let mut reading = reader.run_fairly(stop.clone());
    tokio::select! {
        _ = &mut reading => return,
        _ = timeout(OUTAGE_TIMEOUT, closing) => stop.cancel(),
    }
    reading.await;
}

/// The input of a stream that this node closes.
struct ClosingInput<S> {
    reader: Box<Reader<UplinkHandler<S>>>,
    /// The server gets a closing tag.
    is_confirmable: bool,
    /// They precede that tag, and are routed again unless the server responds to it.
    bounces: Vec<Delivery>,
}

impl<S: HostRouter> ClosingReader for ClosingInput<S> {
    /// A server responds to the closing tag after it has handled the rest. A proxy may close the
    /// connection on its own.
    async fn read_until(&mut self, stop: &CancellationToken) {
        let has_ended =
            !self.reader.has_ended() && matches!(self.reader.read(stop).await, ReadEnd::Ended);
        let UplinkHandler {
            probes,
            stream_error,
            session,
            ..
        } = &self.reader.handler;
        let is_overdue = probes.as_deref().is_some_and(Probes::is_overdue);
        let is_confirmed = self.is_confirmable
            && has_ended
            && stream_error.is_none()
            && !(self.reader.is_cut_off() && is_overdue);
        if !is_confirmed {
            self.bounces
                .drain(..)
                .for_each(|bounce| session.reply(bounce));
        } else if let Some(probes) = probes {
            probes.acknowledge_all();
        }
    }

    fn bytes_routed(&self) -> u64 {
        self.reader.bytes_routed()
    }

    fn stop_blocking(&mut self) {
        self.reader.stop_blocking();
    }

    fn into_socket(self) -> ReadHalf {
        self.reader.into_socket()
    }
}

fn reason<S>(handler: &UplinkHandler<S>, end: &ReadEnd) -> HostEnd {
    if let Some(description) = &handler.stream_error {
        return description.clone();
    }
    let reason = match end {
        ReadEnd::Stopped => "closed by this node".to_owned(),
        ReadEnd::Lost(error) => format!("the connection was lost: {error}"),
        ReadEnd::Xml(error) => format!("the server sent invalid XMPP: {error}"),
        ReadEnd::Refused(error) => error.to_string(),
        ReadEnd::Ended | ReadEnd::StartTls | ReadEnd::Restart => {
            "the server ended the stream".to_owned()
        }
    };
    HostEnd::new(HostFault::Closed, reason)
}
