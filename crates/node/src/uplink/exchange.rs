//! The task that reads and writes one accepted connection.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use switchyard_listener::{HostStream, ListenerMetrics, Outbox, RouteSession, StanzaBatch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::host_session::HostSession;
use super::overlap::{self, Overlap};
use crate::router::{Switch, Uplink};
use crate::stanzas::stanzas_in;

/// ejabberd updates its grants shortly after a connection opens or closes, and sends no signal when it has.
const EJABBERD_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Exchange {
    /// Cancelled when the server must repeat its delegation queries (contract U5).
    pub(super) reconnect: CancellationToken,
    pub(super) overlap: Arc<Overlap>,
    is_ejabberd: bool,
    stop: CancellationToken,
    abandon: CancellationToken,
    ended: Shared<BoxFuture<'static, String>>,
}

impl Exchange {
    /// `inherited` holds the announcements that the previous connection received for this one.
    pub(super) fn start(
        switch: &Switch,
        uplink: &Arc<Uplink>,
        metrics: Arc<ListenerMetrics>,
        stream: HostStream,
        outbox: Arc<Outbox>,
        inherited: Bytes,
    ) -> Self {
        let [reconnect, stop, abandon] = std::array::from_fn(|_| CancellationToken::new());
        let (overlap, is_ejabberd) = (Arc::<Overlap>::default(), stream.is_ejabberd());
        let mut session = HostSession::new(
            switch,
            uplink,
            &outbox,
            &overlap,
            is_ejabberd.then(|| reconnect.clone()),
        );
        let last = if is_ejabberd {
            Bytes::new()
        } else {
            overlap::marker(uplink)
        };
        let stream = stream.read_only_after(overlap.begun.clone(), last);
        let task = tokio::spawn({
            let (router, stop, abandon) = (Arc::new(switch.clone()), stop.clone(), abandon.clone());
            async move {
                if !inherited.is_empty() {
                    let (bytes, stanzas) = (&inherited, &stanzas_in(&inherited));
                    session.route(StanzaBatch { bytes, stanzas }).await;
                }
                stream
                    .run(session, &router, outbox, metrics, stop, abandon)
                    .await
            }
        });
        let ended = task.map(|reason| reason.unwrap_or_else(|error| error.to_string()));
        Self {
            reconnect,
            overlap,
            is_ejabberd,
            stop,
            abandon,
            ended: ended.boxed().shared(),
        }
    }

    /// Waits for the connection to end, and returns the reason.
    pub(super) async fn ended(&self) -> String {
        self.ended.clone().await
    }

    /// Waits for the connection to end for a reason other than its replacement by the server.
    pub(super) async fn failed(&self) {
        if self.ended().await.contains("conflict") {
            std::future::pending::<()>().await;
        }
    }

    /// Stops writing, and waits until a second connection is safe. Prosody discards the unread input of a connection
    /// that it replaces, whereas ejabberd keeps both open.
    pub(super) async fn prepare_overlap(&self) {
        self.overlap.begun.cancel();
        if !self.is_ejabberd {
            self.overlap.flushed.cancelled().await;
        }
    }

    /// Gives ejabberd time to send the queries for a new connection, if any are likely. It discards those that it routes
    /// to a closing connection.
    pub(super) async fn wait_for_queries(&self, switch: &Switch, uplink: &Uplink) {
        let uplinks = &switch.dispatcher.resolver.uplinks;
        let may_delegate = !uplinks.announcements(uplink.domain.as_str()).is_empty()
            || uplinks.at_server(&uplink.server).len() > 1;
        if self.is_ejabberd && may_delegate {
            sleep(EJABBERD_DELAY).await;
        }
    }

    /// Flushes and closes the connection. Returns the reason for its end.
    pub(super) async fn close(&self) -> String {
        self.stop.cancel();
        self.ended().await
    }

    /// Makes [`Self::close`] return unwritten stanzas to the router instead of flushing them.
    pub(super) fn abandon(&self) {
        self.abandon.cancel();
    }

    /// Gives the server time to clean up after [`Self::close`].
    pub(super) async fn wait_for_cleanup(&self) {
        if self.is_ejabberd {
            sleep(EJABBERD_DELAY).await;
        }
    }
}
