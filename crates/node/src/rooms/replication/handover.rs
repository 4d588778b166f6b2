//! Leaves the stanzas that a stopping node cannot send to another node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::Delivery;
use switchyard_registry::NodeInfo;
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::{FIELD_BYTES, REQUEST_BYTES, Replication};
use crate::rooms::proto::MergeRequest;
use crate::stanzas::stanzas_in;

/// Short, so that a stopping node has time to try the next peer.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// No request for bounces starts after this time, so that the node can still save the rest.
const BOUNCES_TIMEOUT: Duration = Duration::from_millis(2500);

impl Replication {
    /// Leaves `removals` to the first other node that takes them (contract J3).
    pub(in crate::rooms) async fn hand_over(&self, mut removals: &[Bytes]) {
        let own = self.registry.node_id();
        for (id, node) in self.registry.routes().nodes() {
            while id != own && !removals.is_empty() {
                let request = MergeRequest {
                    removals: first_part(removals),
                    ..self.empty_request()
                };
                let count = request.removals.len();
                if !self.is_taken(&node, request).await {
                    break;
                }
                removals = &removals[count..];
            }
        }
    }

    /// This node is about to exit, so other nodes must keep their bounces.
    pub(crate) fn refuse_bounces(&self) {
        self.is_exiting.store(true, Ordering::Release);
    }

    /// Leaves `bounces` to the first other node that takes them, and returns the rest (contract C4).
    /// None is sent twice, because a request that fails may have arrived.
    pub(in crate::rooms) async fn hand_over_bounces<'a>(
        &self,
        mut bounces: &'a [Bytes],
    ) -> &'a [Bytes] {
        let (own, deadline) = (self.registry.node_id(), Instant::now() + BOUNCES_TIMEOUT);
        let may_continue = |rest: &[Bytes]| !rest.is_empty() && Instant::now() < deadline;
        for (id, node) in self.registry.routes().nodes() {
            let mut responds = id != own
                && may_continue(bounces)
                && self.is_taken(&node, self.empty_request()).await;
            while responds && may_continue(bounces) {
                let request = MergeRequest {
                    bounces: first_part(bounces),
                    ..self.empty_request()
                };
                let count = request.bounces.len();
                responds = match timeout(HANDOVER_TIMEOUT, self.request(&node, request)).await {
                    Ok(Err(status)) if status.code() == Code::FailedPrecondition => break,
                    response => matches!(response, Ok(Ok(()))),
                };
                bounces = &bounces[count..];
            }
        }
        bounces
    }

    async fn is_taken(&self, node: &NodeInfo, request: MergeRequest) -> bool {
        let response = timeout(HANDOVER_TIMEOUT, self.request(node, request)).await;
        matches!(response, Ok(Ok(())))
    }

    /// Sends what another node has left to this one.
    pub(super) fn take_over(&self, removals: Vec<Vec<u8>>, bounces: Vec<Vec<u8>>) {
        if !removals.is_empty() {
            self.rejoin.with_rooms(&*self.router, |joins| {
                for removal in removals {
                    joins.rooms.restore_removal(removal.into(), Instant::now());
                }
            });
            self.rejoin.changes.raise();
        }
        self.route_bounces(bounces.into_iter().map(Bytes::from));
    }

    pub(in crate::rooms) fn route_bounces(&self, bounces: impl IntoIterator<Item = Bytes>) {
        for bounce in bounces {
            if let [stanza] = stanzas_in(&bounce)[..] {
                let xml = bounce.slice_ref(stanza.span.of(&bounce));
                self.router.send(Delivery::reply(xml, 1));
            }
        }
    }
}

/// As many of the first `stanzas` as belong in one request.
fn first_part(stanzas: &[Bytes]) -> Vec<Vec<u8>> {
    let mut bytes = 0;
    let part = stanzas.iter().take_while(|stanza| {
        let has_room = bytes < REQUEST_BYTES;
        bytes += FIELD_BYTES + stanza.len();
        has_room
    });
    part.map(|stanza| stanza.to_vec()).collect()
}
