//! Tells the remaining instances which requests a departed one has left open (contract B2).

use switchyard_listener::Delivery;

use crate::instances::{LocalInstance, OpenIds};
use crate::peer::Parcel;
use crate::router::dispatcher::Dispatcher;
use crate::router::route::Sink;

impl Dispatcher {
    /// The connection of `instance` has ended. A silent one reports nothing, because its component may have replaced it.
    pub(in crate::router) fn report_open_requests(&self, instance: &LocalInstance) {
        if instance.outbox.is_silent() {
            return;
        }
        let Some(ids) = instance.state.lock().open_ids(tokio::time::Instant::now()) else {
            return;
        };
        for domain in self.cluster.domains_of(&instance.name) {
            let targets = self.resolver.instances(&domain);
            for other in targets.components() {
                match (&other.holder, &other.sink) {
                    (Some(local), _) => local.state.lock().avoid_ids(&ids),
                    (None, Some(Sink::Link(link, to)))
                        if self.cluster.topology.supports_continuity() =>
                    {
                        let report = self.egress.announcement(ids.to_xml().into(), 1);
                        let parcel =
                            Parcel::new(to.clone(), domain.clone(), targets.lineup, report);
                        // Without the report, only a request that repeats an open id can get the wrong response.
                        let _unsent = link.try_send(parcel);
                    }
                    (None, _) => {}
                }
            }
        }
    }
}

/// Takes `delivery` from another node if it is such a report.
pub(in crate::router) fn accept_report(instance: &LocalInstance, delivery: &mut Delivery) -> bool {
    let Some(ids) = OpenIds::from_xml(&delivery.bytes) else {
        return false;
    };
    instance.state.lock().avoid_ids(&ids);
    if let Some(receipt) = delivery.receipt.take() {
        receipt.written();
    }
    true
}
