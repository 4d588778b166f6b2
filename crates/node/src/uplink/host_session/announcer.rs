//! The task that sends one connection's announcements to a domain's instances (contract U5).

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use switchyard_listener::system::HashSet;
use switchyard_registry::{DomainKey, RecordKey, RegistrationId, UplinkRecord};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::peer::Destination;
use crate::task::spawn;
use crate::timers::HANDOVER_STEP_TIMEOUT;
use crate::uplink::announcements::Announcements;
use crate::uplink::context::{UplinkContext, UplinkRouter};
use crate::uplink::rows;

pub(super) struct Announcer<R> {
    pub(super) cx: UplinkContext,
    pub(super) router: Arc<R>,
    pub(super) announcements: Arc<Announcements>,
    pub(super) server: String,
    /// Replaces the connection that received the announcements.
    pub(super) reconnect: CancellationToken,
}

impl<R: UplinkRouter> Announcer<R> {
    /// Publishes the announcements to the router and replays them until they are finished.
    pub(super) fn start(self) {
        self.cx.table.add_announcements(&self.announcements);
        self.cx.cluster.invalidate();
        spawn(self.run());
    }

    async fn run(self) {
        let (cx, router, announcements) = (&self.cx, &self.router, &self.announcements);
        let domain = &announcements.domain;
        let key = DomainKey::prepared(domain.clone());
        let mut instances = cx.cluster.locals.by_domain.watch(key);
        let mut requests = FuturesUnordered::new();
        loop {
            let streams = || HashSet::from_iter(router.streams(domain).into_iter().map(|it| it.0));
            // A missing instance is looked up again, so that one which the egress has just served is
            // not forgotten.
            let known = streams();
            announcements.retain(|stream| known.contains(&stream) || streams().contains(&stream));
            let mut full: FuturesUnordered<_> =
                router.announce(domain).into_iter().flatten().collect();
            if announcements.is_finished() {
                return cx.table.remove_announcements(announcements);
            }
            if announcements.take_request() {
                requests.push(self.request_queries());
            }
            tokio::select! {
                () = instances.changed() => {}
                () = announcements.changed.notified() => {}
                Some(()) = full.next() => tokio::task::yield_now().await,
                Some(()) = requests.next() => {}
            }
        }
    }

    /// Asks the domain's own connection to reconnect. Closing any connection of the listener
    /// revokes the domain's privileges, but only then do its stanzas wait until they are back.
    async fn request_queries(&self) {
        let (cx, domain) = (&self.cx, &self.announcements.domain);
        let uplinks = cx.table.at_server(&self.server);
        let Some(uplink) = uplinks.iter().find(|it| it.domain == *domain) else {
            return;
        };
        let open_row = || {
            let rows = cx.cluster.topology.lookup(uplink.name.domain.as_str())?;
            rows.iter().find(|row| UplinkRecord::is_open(row)).cloned()
        };
        // The server asks again when a connection opens.
        let Some(row) = open_row() else { return };
        if row.node == cx.cluster.topology.own_node() {
            return cx.table.request_reconnect(row.id);
        }
        let to = Destination {
            name: RecordKey::Probes.name(),
            // Stanzas for the row's own id would be written to the server.
            registration: RegistrationId(u64::MAX),
        };
        cx.send_to_node(
            &*self.router,
            &row,
            to,
            domain,
            uplink.reconnect_request(row.id),
        );
        let replaced = rows::wait_until(cx, || open_row().is_none_or(|it| it != row));
        if timeout(HANDOVER_STEP_TIMEOUT, replaced).await.is_err() {
            self.reconnect.cancel();
        }
    }
}
