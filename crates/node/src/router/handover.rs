//! Leaves the bounces that a stopping node cannot send to another node, or to its next start
//! (contract C4).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Delivery, StanzaKind};
use switchyard_registry::NodeInfo;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::dispatcher::Dispatcher;
use super::switch::Switch;
use crate::rooms::REQUEST_BYTES;
use crate::rooms::proto::MergeRequest;
use crate::rooms::proto::joins_client::JoinsClient;
use crate::stanzas::{stanzas_in, without_children};

/// Short, so that a stopping node has time to try the next peer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// No request starts after this time, so that the node can still save the rest.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(2500);
/// The most that the field header of one bounce takes.
const FIELD_BYTES: usize = 8;

impl Switch {
    /// Leaves the `unsent` bounces and the queued ones to the first other node that takes them, and
    /// returns the rest in the form to save. None is sent twice, because a request that fails may have
    /// arrived.
    pub(crate) async fn hand_over_bounces(&self, unsent: Vec<Bytes>) -> Vec<Bytes> {
        self.dispatcher.is_exiting.store(true, Ordering::Release);
        let all = [unsent, self.abandon_replies()].concat();
        let (mut rest, deadline) = (&all[..], Instant::now() + HANDOVER_TIMEOUT);
        let may_continue = |rest: &[Bytes]| !rest.is_empty() && Instant::now() < deadline;
        for (id, node) in self.registry().routes().nodes() {
            let mut responds = id != self.registry().node_id()
                && may_continue(rest)
                && self.leave_to(&node, &[]).await.is_ok();
            while responds && may_continue(rest) {
                let (part, later) = rest.split_at(fitting(rest));
                responds = match self.leave_to(&node, part).await {
                    Err(status) if status.code() == Code::FailedPrecondition => break,
                    response => response.is_ok(),
                };
                rest = later;
            }
        }
        rest.iter().filter_map(saved_form).collect()
    }

    async fn leave_to(&self, node: &NodeInfo, bounces: &[Bytes]) -> Result<(), Status> {
        let mut client = JoinsClient::new(self.registry().channel(node)?);
        let request = MergeRequest {
            node: self.registry().node_id().0,
            bounces: bounces.to_vec(),
            ..MergeRequest::default()
        };
        let response = timeout(REQUEST_TIMEOUT, client.merge(request)).await;
        response.map_or_else(
            |_| Err(Status::deadline_exceeded("no response")),
            |it| it.map(drop),
        )
    }
}

impl Dispatcher {
    /// Routes the bounces that a stopped node has left. False if this node is about to exit too.
    pub(super) fn take_bounces(self: &Arc<Self>, bounces: Vec<Bytes>) -> bool {
        if self.is_exiting.load(Ordering::Acquire) {
            return false;
        }
        for bounce in bounces {
            if let [stanza] = stanzas_in(&bounce)[..] {
                // A slice would keep its whole request.
                let xml = Bytes::copy_from_slice(stanza.span.of(&bounce));
                self.reply(None, Delivery::reply(xml, 1));
            }
        }
        true
    }
}

/// How many of the first `bounces` belong in one request.
fn fitting(bounces: &[Bytes]) -> usize {
    let mut bytes = 0;
    let part = bounces.iter().take_while(|bounce| {
        let has_room = bytes < REQUEST_BYTES;
        bytes += FIELD_BYTES + bounce.len();
        has_room
    });
    part.count()
}

/// Leaves out the original content, so that no chat reaches the disk. Only messages count: after a
/// restart, the error for a request or a join could be taken for the response to a newer one.
fn saved_form(bounce: &Bytes) -> Option<Bytes> {
    if stanzas_in(bounce).first()?.kind != StanzaKind::Message {
        return None;
    }
    without_children(bounce, |name, _| name != "error").map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_c4_only_the_addresses_and_the_error_of_a_message_are_saved() {
        let error = "<error type='wait'><text>away</text></error>";
        let bounce = |name, content| {
            Bytes::from(format!(
                "<{name} type='error' id='1' to='a@b'>{content}{error}</{name}>"
            ))
        };
        let content = "<body>secret</body><x xmlns='x'><error>secret</error></x><y/>";
        assert_eq!(
            saved_form(&bounce("message", content)),
            Some(bounce("message", ""))
        );
        assert_eq!(saved_form(&bounce("presence", content)), None);
        assert_eq!(saved_form(&bounce("iq", content)), None);
    }
}
