//! Sends to a remote server, through an uplink or an s2s stream.

use std::sync::Arc;

use bytes::Bytes;
use switchyard_listener::jid::domain_of;
use switchyard_listener::{Delivery, Domain, for_servers, jid};

use super::{Blocked, Egress, Sent};
use crate::federation::{BounceSink, Federation};
use crate::peer::InstanceSetHash;
use crate::router::batch::Envelope;
use crate::router::route::RouteSink;
use crate::stanzas::{canonical_sender, rewrite_addresses};
use crate::undeliverable::{Rejections, Undeliverable};
use crate::uplink::Uplink;

/// Prosody's default `component_max_child_elements`, above which it may end the stream.
const MAX_UPLINK_CHILDREN: usize = 25_000;

impl Egress {
    pub(super) fn send_to_uplink(
        &self,
        uplink: &Uplink,
        sink: &RouteSink,
        envelope: &Envelope,
        mut delivery: Delivery,
        rejected: &mut Rejections,
    ) -> Sent {
        let may_differ = envelope.needs_inspection || uplink.spelling != uplink.domain.as_str();
        if may_differ && envelope.from.as_ref() == Some(&uplink.domain) {
            delivery.bytes = rewrite_addresses(
                &delivery.bytes,
                |from| canonical_sender(from, &uplink.spelling),
                |_| None,
            );
        }
        rejected.extend(
            delivery
                .take_larger(uplink.max_stanza_size, MAX_UPLINK_CHILDREN)
                .map(|long| (long, Undeliverable::RemoteTooLong)),
        );
        self.push(
            sink,
            InstanceSetHash::default(),
            envelope,
            delivery.into(),
            &self.metrics.to_remote,
        )
    }

    pub(super) fn send_to_server(
        &self,
        federation: &Arc<Federation>,
        envelope: &Envelope,
        mut delivery: Delivery,
        returns: &Arc<impl BounceSink>,
        rejected: &mut Rejections,
    ) -> Sent {
        let to = &envelope.to;
        let Some(from) = envelope
            .from
            .as_ref()
            .filter(|from| federation.admits_pair(from, to))
        else {
            rejected.push((delivery, Undeliverable::RemoteDenied));
            return Ok(());
        };
        let outbox = match federation.outbox(from, to, returns) {
            Ok(outbox) => outbox,
            Err(failure) => {
                rejected.push((delivery, failure.into()));
                return Ok(());
            }
        };
        let bytes = delivery.bytes.clone();
        if envelope.needs_inspection {
            delivery.bytes = respell_for_stream(&bytes, from, to);
        }
        delivery.bytes = for_servers(&delivery.bytes).unwrap_or(delivery.bytes);
        self.push_to_outbox(&outbox, envelope, delivery.into(), &self.metrics.to_remote)
            .map_err(|(delivery, blocked)| {
                let blocked = if let Blocked::Gone = blocked {
                    Blocked::Reopening(outbox)
                } else {
                    blocked
                };
                // The next attempt may go to a component, which needs the original bytes.
                (Delivery { bytes, ..delivery }, blocked)
            })
    }
}

/// Spells the domains in `stanzas` as their s2s stream does. Servers end a stream when a domain
/// differs from the authenticated one in more than ASCII case (contract U3, F9).
fn respell_for_stream(stanzas: &Bytes, from: &Domain, to: &Domain) -> Bytes {
    let differs = |address: &[u8], domain: &Domain| {
        !domain_of(address).eq_ignore_ascii_case(domain.as_str().as_bytes())
    };
    rewrite_addresses(
        stanzas,
        |sender| {
            canonical_sender(sender, from.as_str())
                .filter(|_| differs(sender, from) || jid::check(sender).is_err())
        },
        |recipient| jid::with_domain(recipient, to.as_str()).filter(|_| differs(recipient, to)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_f9_domains_are_spelled_as_the_stream_has_them() {
        let [from, to] = ["bücher.example", "b.example"].map(|name| Domain::prepare(name).unwrap());
        for (sent, expected) in [
            (
                "to='u@b。example' from='A@xn--bcher-kva.example/r'",
                "to='u@b.example' from='A@bücher.example/r'",
            ),
            (
                "from='a@bücher.example/' to='B.example'",
                "from='bücher.example' to='B.example'",
            ),
        ] {
            assert_eq!(
                respell_for_stream(&format!("<iq {sent}/>").into(), &from, &to),
                format!("<iq {expected}/>")
            );
        }
    }
}
