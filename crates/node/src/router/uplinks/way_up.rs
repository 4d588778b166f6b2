//! What components write to users of a server whose component they are.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use switchyard_listener::{Delivery, Domain, jid};
use switchyard_registry::{Name, Registration};

use crate::peer::{Destination, Lineup, Parcel};
use crate::router::hand_over::Refused;
use crate::router::places::{Uplink, WaysUp};
use crate::router::shared::Shared;
use crate::router::switch::Switch;
use crate::router::undeliverable::Undeliverable;
use crate::stanzas::stanzas_in;

/// How long stanzas wait for a connection (contract U1): it moves from node to node within a lease and a moment.
const PATIENCE: Duration = Duration::from_secs(30);

impl Switch {
    /// Whether a node is connected to the server, or to one of several, whose component `own` is, and to which; `None`: `own`
    /// has no uplink.
    pub(crate) fn uplink_of(&self, own: &Domain) -> Option<Result<String, String>> {
        let ways = self.shared.uplinks.of(own)?;
        let open = ways.all.iter().find(|uplink| self.shared.is_open(uplink));
        let servers = ways.all.iter().map(|uplink| &*uplink.server);
        Some(match open {
            Some(uplink) => Ok(uplink.server.clone()),
            None => Err(servers.collect::<Vec<_>>().join(", ")),
        })
    }
}

impl Shared {
    fn is_open(&self, uplink: &Uplink) -> bool {
        let routes = self.registry.routes();
        let present = routes.lookup(uplink.name.domain.as_str());
        present.is_some_and(|present| present.iter().any(|route| !route.hidden))
    }

    /// Puts `delivery`, whose stanzas are all from the domain of `ways`, on the connection of one of them. `remote` is what
    /// it is addressed to.
    pub(in crate::router) fn try_ways_up(
        self: &Arc<Self>,
        ways: &WaysUp,
        remote: &Domain,
        mut delivery: Delivery,
    ) -> Result<(), Refused> {
        let Some((uplink, route)) = self.way_up(ways, remote) else {
            if self.are_given_up(ways) {
                self.answer(delivery, Undeliverable::UplinkDown);
                return Ok(());
            }
            return Err(Refused::gone(delivery));
        };
        if let Some(bytes) = with_domain(&delivery.bytes, &uplink.spelling) {
            delivery.bytes = bytes;
        }
        if let Some(long) = delivery.take_longer(uplink.max_stanza_size) {
            self.answer(long, Undeliverable::RemoteTooLong);
            if delivery.count == 0 {
                return Ok(());
            }
        }
        let to = Destination::of(&route);
        if route.node == self.own_node() {
            return match self.locals.outbox(&to) {
                Some(outbox) => self.push(&outbox, delivery),
                None => Err(Refused::gone(delivery)),
            };
        }
        match self.link(&route) {
            Some(link) => {
                let parcel = Parcel::new(to, remote.clone(), Lineup::default(), delivery);
                self.try_link(link, parcel)
            }
            None => Err(Refused::gone(delivery)),
        }
    }

    /// Whether there has been no connection for so long that nobody waits for one.
    fn are_given_up(&self, ways: &WaysUp) -> bool {
        let routes = self.registry.routes();
        let is_given_up = |uplink: &Arc<Uplink>| {
            let left_at = routes.left_at(uplink.name.domain.as_str());
            !self.is_open(uplink) && left_at.elapsed() >= PATIENCE
        };
        ways.all.iter().all(is_given_up)
    }

    /// The connection to take: the one that was taken before as long as it is open, else the first, once nothing that was
    /// sent on another may come back (contract D2).
    fn way_up(&self, ways: &WaysUp, remote: &Domain) -> Option<(Arc<Uplink>, Registration)> {
        let refusals = self.waiting.refusals(&remote.clone().into());
        let open = |uplink: &Arc<Uplink>| {
            let routes = self.registry.routes().lookup(uplink.name.domain.as_str())?;
            let is_open = |route: &&Registration| {
                !route.hidden && !refusals.contains(&(route.incarnation, route.id))
            };
            Some((Arc::clone(uplink), routes.iter().find(is_open)?.clone()))
        };
        let connection = |route: &Registration| (route.incarnation, route.id);
        let open: Vec<_> = ways.all.iter().filter_map(open).collect();
        let used = open
            .iter()
            .find(|(_, route)| ways.is_used(connection(route)));
        if let Some(used) = used {
            return Some(used.clone());
        }
        let first = open.into_iter().next()?;
        let names = ways.names();
        let is_leaving = |name: &Name| self.locals.is_leaving(name.domain.as_str());
        let links = self.peers.get().map(|peers| peers.busy_links());
        let mut links = links.into_iter().flatten();
        if names.iter().any(is_leaving) || links.any(|link| link.has_some_for(&names)) {
            return None;
        }
        ways.use_from_now_on(connection(&first.1));
        Some(first)
    }
}

/// `stanzas` with the domain of each sender in this spelling: Prosody ends the connection of a component that writes its name
/// in capitals. `None`: they are so.
fn with_domain(stanzas: &Bytes, spelling: &str) -> Option<Bytes> {
    let (mut out, mut written) = (BytesMut::new(), 0);
    for stanza in stanzas_in(stanzas) {
        let Some(from) = stanza.from else {
            continue;
        };
        if let Some(address) = jid::with_domain(from.of(stanzas), spelling) {
            out.extend_from_slice(stanzas.get(written..from.start as usize)?);
            out.extend_from_slice(&address);
            written = from.end as usize;
        }
    }
    if written == 0 {
        return None;
    }
    out.extend_from_slice(stanzas.get(written..)?);
    Some(out.freeze())
}
