//! Routes an inbound s2s stream, and releases the away domains that it sends from (contract P3).

use std::sync::atomic::Ordering;

use switchyard_listener::jid::{self, domain_of};
use switchyard_listener::{RouteSession, StanzaBatch};
use switchyard_registry::DomainKey;

use super::session::RouterSession;
use super::switch::Switch;

pub(crate) struct InboundRoutes {
    pub(super) switch: Switch,
    pub(super) session: RouterSession,
}

/// Precedes routing, so that every node sends a response to the server.
async fn release_senders(switch: &Switch, batch: &StanzaBatch<'_>) {
    let mut checked = &[][..];
    for stanza in batch.stanzas {
        let from = domain_of(stanza.sender_in(batch.bytes));
        if std::mem::replace(&mut checked, from) != from
            && let Ok(domain) = jid::prepared_domain(from)
            && switch.is_abandoned(&domain)
        {
            let claims = switch.registry().claims();
            claims.release(DomainKey::prepared(domain));
            switch.dispatcher.cluster.invalidate();
            claims.flush().await;
        }
    }
}

impl RouteSession for InboundRoutes {
    async fn route(&mut self, batch: StanzaBatch<'_>) {
        release_senders(&self.switch, &batch).await;
        self.session.route(batch).await;
    }

    async fn feed(&mut self, batch: StanzaBatch<'_>) {
        release_senders(&self.switch, &batch).await;
        self.session.feed(batch).await;
    }

    fn stop_blocking(&mut self) {
        self.session.stop_blocking();
    }

    fn is_buffering(&self) -> bool {
        self.session.is_buffering()
    }

    async fn flush(&mut self) {
        self.session.flush().await;
    }

    async fn wait_for_receiver(&mut self, to: &[u8]) {
        self.session.wait_for_receiver(to).await;
    }

    /// A node with a fault may never deliver its stanzas, so it lets the server move at once.
    fn may_be_overtaken(&self) -> bool {
        let switch = &self.switch;
        switch
            .dispatcher
            .cluster
            .is_stopping
            .load(Ordering::Relaxed)
            && self.session.has_untracked_outstanding()
            && !switch.is_last_node()
            && switch.registry().fitness().fault().is_none()
    }

    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send> {
        self.session.until_answered()
    }
}
