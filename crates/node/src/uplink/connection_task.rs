//! The task that reads and writes one accepted connection.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{BoxStream, select_all};
use futures::{FutureExt, StreamExt};
use switchyard_listener::{
    HostEnd, HostFault, HostStream, ListenerMetrics, Outbox, OutboxAccount, Probes, RouteSession,
    ServerType, StanzaBatch,
};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::CancellationToken;

use super::context::UplinkRouter;
use super::host_session::HostSession;
use super::machine::UplinkEvent;
use super::overlap::{self, ConnectionOverlap};
use super::rows::UplinkRows;
use crate::process::WatchedSocket;
use crate::stanzas::stanzas_in;
use crate::task::spawn;

pub(super) type DialledStream = (HostStream, Option<WatchedSocket>);

pub(super) struct ConnectionTask {
    pub(super) server: ServerType,
    pub(super) is_acknowledged: bool,
    pub(super) outbox: Arc<Outbox>,
    /// Identifies the server's stanzas in the router.
    pub(super) origin: Arc<Outbox>,
    pub(super) overlap: Arc<ConnectionOverlap>,
    pub(super) probes: Arc<Probes>,
    pub(super) events: BoxStream<'static, UplinkEvent>,
    stop: CancellationToken,
    abandon: CancellationToken,
}

impl ConnectionTask {
    /// `inherited` holds the announcements that the previous connection received for this one.
    pub(super) fn start(
        UplinkRows { cx, uplink }: &UplinkRows,
        router: &Arc<impl UplinkRouter>,
        server: ServerType,
        (metrics, outboxes): (Arc<ListenerMetrics>, &Arc<OutboxAccount>),
        (stream, watched): DialledStream,
        outbox: Arc<Outbox>,
        inherited: Bytes,
    ) -> Self {
        let [stop, abandon] = std::array::from_fn(|_| CancellationToken::new());
        let overlap = Arc::<ConnectionOverlap>::default();
        let probes = Probes::new(&uplink.spelling, server, Arc::clone(outboxes));
        cx.table.add_probes(&probes);
        let mut session = HostSession::new(cx, router, uplink, server, &outbox, &overlap, &probes);
        let origin = session.origin();
        // A server that shares connections continues to read the old one, so it needs no marker.
        let last = match server.shares_connections() {
            true => Bytes::new(),
            false => overlap::marker(uplink),
        };
        let is_acknowledged = stream.is_acknowledged();
        let (reports, silence) = watch::channel(None);
        let stream = stream
            .accept_stanzas_up_to(uplink.max_stanza_size)
            .report_silence(reports)
            .read_only_after(overlap.started.clone(), last)
            .probed_by(&probes);
        let task = spawn({
            let (router, outbox) = (Arc::clone(router), Arc::clone(&outbox));
            let (stop, abandon) = (stop.clone(), abandon.clone());
            async move {
                let _watched = watched;
                if !inherited.is_empty() {
                    let (bytes, stanzas) = (&inherited, &stanzas_in(&inherited));
                    session.route(StanzaBatch { bytes, stanzas }).await;
                }
                stream
                    .exchange(session, &router, outbox, metrics, stop, abandon)
                    .await
            }
        });
        let once = |token: &CancellationToken, event| {
            token
                .clone()
                .cancelled_owned()
                .map(|()| event)
                .into_stream()
                .boxed()
        };
        let ended = task.map(|end| {
            end.unwrap_or_else(|error| HostEnd::new(HostFault::Closed, error.to_string()))
        });
        let events = select_all([
            once(&overlap.flushed, UplinkEvent::Flushed),
            once(&overlap.privileged, UplinkEvent::Privileged),
            once(&overlap.reconnect, UplinkEvent::QueriesExpired),
            WatchStream::from_changes(probes.reports())
                .map(UplinkEvent::Probed)
                .boxed(),
            WatchStream::from_changes(silence)
                .map(UplinkEvent::Silence)
                .boxed(),
            ended.map(UplinkEvent::Ended).into_stream().boxed(),
        ]);
        Self {
            server,
            is_acknowledged,
            outbox,
            origin,
            overlap,
            probes,
            events: events.boxed(),
            stop,
            abandon,
        }
    }

    /// Ends the connection. Unless it `flushes`, unwritten stanzas return to the router.
    pub(super) fn close(&self, flushes: bool) {
        if !flushes {
            self.abandon.cancel();
        }
        self.overlap.is_suspended.send_replace(false);
        self.stop.cancel();
    }
}
