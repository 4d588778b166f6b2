//! Builds the errors for undeliverable stanzas (contract D1, V5, V6).

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use memchr::memmem;
use switchyard_listener::jid::{self, strict};
use switchyard_listener::{
    Delivery, Stanza, StanzaKind, error_in_place, error_reply, filter, may_bounce,
};

use crate::stanzas::rewrite_addresses;
use crate::telemetry::meters::{BounceReason, MAX_BOUNCES};
use crate::telemetry::trace::{TraceAction, TraceEvent, Tracer};
use crate::undeliverable::Undeliverable;

const MUC_USER: &[u8] = b"http://jabber.org/protocol/muc#user";

/// The errors for one delivery.
pub(super) struct BounceErrors {
    /// For the senders.
    pub(super) bounces: Delivery,
    /// For the recipients of discarded iq responses.
    pub(super) substitutes: Delivery,
}

/// `is_remote` tells whether an address is outside the cluster, and `is_spared` whether a room's
/// stanza must not bounce. `note` gets the last few stanzas.
pub(super) fn errors(
    delivery: &Delivery,
    stanzas: &[Stanza],
    why: Undeliverable,
    is_remote: impl Fn(&[u8]) -> bool,
    is_spared: impl Fn(&Stanza) -> bool,
    tracer: &Tracer,
    note: impl Fn(&Stanza, BounceReason<'_>),
) -> BounceErrors {
    let (buffer, (condition, reason)) = (&delivery.bytes, why.error());
    let (mut bounces, mut substitutes) = (BytesMut::new(), BytesMut::new());
    let (mut bounced, mut substituted) = (0, 0);
    let is_filtered = why == Undeliverable::Filtered;
    for (index, stanza) in stanzas.iter().enumerate() {
        let fault = is_filtered
            .then(|| filter::check_strict(buffer, stanza).err())
            .flatten();
        let text = fault.map_or(Cow::Borrowed(reason), |fault| {
            format!("{reason}: {fault}").into()
        });
        let traced = std::slice::from_ref(stanza);
        // A room removes an occupant that bounces its presence or its messages.
        let would_kick = match why {
            Undeliverable::Filtered => {
                stanza.kind == StanzaKind::Presence || stanza.type_in(buffer) == "groupchat"
            }
            Undeliverable::PeerGone | Undeliverable::Uncertain => {
                is_room_broadcast(buffer, stanza)
                    && (is_remote(stanza.recipient_in(buffer))
                        || is_remote(stanza.sender_in(buffer)))
            }
            _ => false,
        };
        let is_withheld = would_kick || is_room_broadcast(buffer, stanza) && is_spared(stanza);
        if stanzas.len() - index <= MAX_BOUNCES {
            let reason = BounceReason {
                label: why.into(),
                condition,
                text: &text,
                is_dropped: is_withheld || !may_bounce(buffer, stanza),
            };
            note(stanza, reason);
        }
        if is_withheld {
            tracer.record_framed(buffer, traced, || {
                TraceEvent::new(TraceAction::Dropped, &*text)
            });
            continue;
        }
        tracer.record_framed(buffer, traced, || TraceEvent::refused(condition, &text));
        if error_reply(buffer, stanza, condition, Some(&text), &mut bounces) {
            bounced += 1;
        } else if why.spares_recipient()
            && !(delivery.is_reply() && stanza.type_in(buffer) == "error")
        {
            substituted += u32::from(error_in_place(
                buffer,
                stanza,
                condition,
                &text,
                &mut substitutes,
            ));
        }
    }
    let mut substitutes = substitutes.freeze();
    if is_filtered {
        substitutes = rewrite_addresses(&substitutes, strict_address, strict_address);
    }
    // The outbox budget counts length, so the buffer must not keep spare capacity.
    let bounces = Bytes::copy_from_slice(&bounces);
    BounceErrors {
        bounces: Delivery::reply(bounces, bounced),
        substitutes: Delivery::reply(substitutes, substituted),
    }
}

/// Whether a room sends `stanza` to an occupant (XEP-0045).
fn is_room_broadcast(buffer: &[u8], stanza: &Stanza) -> bool {
    match stanza.kind {
        StanzaKind::Message => {
            stanza.type_in(buffer) == "groupchat" && stanza.recipient_in(buffer).contains(&b'/')
        }
        StanzaKind::Presence => memmem::find(stanza.span.of(buffer), MUC_USER).is_some(),
        _ => false,
    }
}

/// The bare domain, if a strict listener filters `address`.
fn strict_address(address: &[u8]) -> Option<Bytes> {
    strict::check(address).err()?;
    Some(jid::prepared_domain(address).ok()?.to_string().into())
}
