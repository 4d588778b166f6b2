//! Stanzas addressed to a served host (contract H1).

use bytes::{Bytes, BytesMut};
use switchyard_listener::{
    Delivery, Domain, Sender, Stanza, StanzaCondition, StanzaKind, error_reply, jid,
};
use tokio::task::coop::consume_budget;
use tokio::time::timeout;

use super::context::SessionContext;
use crate::entity::{EntityRequest, EntityResponse};
use crate::telemetry::trace::{TraceAction, TraceEvent};

/// Responds to `stanzas`. A response can be much longer than its request, so this waits for the
/// sender to read.
pub(super) async fn respond(
    context: &SessionContext,
    sender: &Sender,
    host: &Domain,
    bytes: &Bytes,
    stanzas: &[Stanza],
) {
    let dispatcher = &context.dispatcher;
    for stanza in stanzas {
        consume_budget().await;
        sender.outbox.wait_for_room(0).await;
        dispatcher.egress.metrics.to_entity.add(1);
        let handled = || TraceEvent::new(TraceAction::Handled, "by the router itself");
        dispatcher
            .egress
            .tracer
            .record_framed(bytes, std::slice::from_ref(stanza), handled);
        let response = match handle(context, sender, host, bytes, stanza).await {
            None => continue,
            Some(EntityResponse::Result(result)) => BytesMut::from(result),
            Some(EntityResponse::Error(condition, text)) => {
                let mut error = BytesMut::new();
                if !error_reply(bytes, stanza, condition, Some(text), &mut error) {
                    continue;
                }
                error
            }
        };
        dispatcher.reply(Some(&sender.outbox), Delivery::reply(response.freeze(), 1));
    }
}

async fn handle(
    context: &SessionContext,
    sender: &Sender,
    host: &Domain,
    bytes: &Bytes,
    stanza: &Stanza,
) -> Option<EntityResponse> {
    let is_get = match (stanza.kind, &*stanza.type_in(bytes)) {
        (StanzaKind::Iq, "get") => true,
        (StanzaKind::Iq, "set") => false,
        (StanzaKind::Iq | StanzaKind::Presence, _) => return None,
        _ => {
            return Some(EntityResponse::Error(
                StanzaCondition::ServiceUnavailable,
                "the router itself accepts no messages",
            ));
        }
    };
    let request = EntityRequest {
        host,
        stanza: stanza.span.of(bytes),
        is_get,
        to_bare_host: jid::is_domain(stanza.recipient_in(bytes)),
        from_user: jid::has_local(stanza.sender_in(bytes)) || sender.is_outside,
        from_remote: sender.is_outside,
    };
    let response = timeout(
        context.timeout(),
        context
            .entity
            .respond(request, &context.routes, &sender.outbox),
    )
    .await;
    Some(response.unwrap_or(EntityResponse::Error(
        StanzaCondition::ResourceConstraint,
        "the router is too busy to respond: try again later",
    )))
}
