//! The period in which the server has both an old connection and its replacement.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use switchyard_listener::Stanza;
use switchyard_registry::UplinkTopic;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::context::UplinkContext;
use super::rows;
use super::table::Uplink;
use crate::stanzas::stanzas_in;

const MARKER_ID: &str = "switchyard-handover";
const MAX_CAPTURED_BYTES: usize = 1024 * 1024;
const MAX_QUERY_DELAY: Duration = Duration::from_secs(10);
const MAX_RESUME_DELAY: Duration = Duration::from_secs(5);
/// The queries for one connection share a quorum read.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// The state that the old connection's session shares with its driver.
#[derive(Default)]
pub(super) struct ConnectionOverlap {
    /// The overlap has started: the connection sends no more stanzas, and only reads.
    pub(super) started: CancellationToken,
    /// The server has returned the [`marker`], so it has processed all earlier stanzas.
    pub(super) flushed: CancellationToken,
    /// ejabberd has granted privileges, which an overlap would revoke.
    pub(super) privileged: CancellationToken,
    /// The server must repeat its delegation queries (contract U5).
    pub(super) reconnect: CancellationToken,
    /// This node is stopping, and no other has taken the uplink.
    pub(super) has_no_successor: CancellationToken,
    /// The server was silent, and the registry does not list the connection as open.
    pub(super) is_suspended: watch::Sender<bool>,
    captured: Mutex<BytesMut>,
}

impl ConnectionOverlap {
    /// Keeps an announcement for the replacement, because ejabberd sends each to either connection.
    /// False if not kept.
    pub(super) fn capture(&self, stanza: &[u8]) -> bool {
        let mut captured = self.captured.lock();
        let is_kept =
            self.started.is_cancelled() && captured.len() + stanza.len() <= MAX_CAPTURED_BYTES;
        if is_kept {
            captured.extend_from_slice(stanza);
        }
        is_kept
    }

    /// Delays the first stanzas after a silence until their replies and bounces have a route.
    pub(super) async fn wait_until_resumed(&self) {
        if *self.is_suspended.borrow() {
            let mut is_suspended = self.is_suspended.subscribe();
            if timeout(MAX_RESUME_DELAY, is_suspended.wait_for(|it| !it))
                .await
                .is_err()
            {
                self.is_suspended.send_replace(false);
            }
        }
    }

    pub(super) fn take_captured(&self) -> Bytes {
        self.captured.lock().split().freeze()
    }
}

/// A message from the uplink's domain to itself.
pub(super) fn marker(uplink: &Uplink) -> Bytes {
    let domain = &uplink.spelling;
    format!("<message type='headline' id='{MARKER_ID}' from='{domain}' to='{domain}'/>").into()
}

/// The announcements in a predecessor's report.
pub(super) fn without_marker(report: &Bytes) -> Bytes {
    let marker = stanzas_in(report)
        .first()
        .map(|it| it.span.of(report).len());
    report.slice(marker.unwrap_or(report.len())..)
}

pub(super) fn is_marker(bytes: &[u8], stanza: &Stanza) -> bool {
    stanza
        .id
        .is_some_and(|id| id.of(bytes) == MARKER_ID.as_bytes())
}

/// Delays ejabberd's delegation queries until no connection to it is being replaced.
///
/// Closing a connection revokes the domain's delegations, and with `global_routes` those of the
/// listener's other domains. Only a response that arrives afterwards restores them.
pub(super) struct QueryGate {
    cx: UplinkContext,
    confirmed_at: Option<Instant>,
}

impl QueryGate {
    pub(super) fn new(cx: &UplinkContext) -> Self {
        Self {
            cx: cx.clone(),
            confirmed_at: None,
        }
    }

    pub(super) async fn wait(&mut self, server: &str) {
        let cx = &self.cx;
        let uplinks = cx.table.at_server(server);
        if uplinks.len() > 1
            && !*cx.registry.quorum_lost().borrow()
            && self
                .confirmed_at
                .is_none_or(|at| at.elapsed() > CONFIRM_INTERVAL)
        {
            // The offer for another domain may not have reached this node yet. Without a quorum,
            // there is no handover.
            let _ = cx.registry.confirm().await;
            self.confirmed_at = Some(Instant::now());
        }
        let is_over = || {
            let mut offers = uplinks
                .iter()
                .filter_map(|it| rows::find(cx, &it.row_name(UplinkTopic::Offer)));
            *cx.registry.quorum_lost().borrow()
                || !offers.any(|offer| cx.cluster.is_connected(&offer))
        };
        let _ = timeout(MAX_QUERY_DELAY, rows::wait_until(cx, is_over)).await;
    }
}
