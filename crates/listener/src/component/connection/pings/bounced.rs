//! The stanzas that a connector has acknowledged, and then bounced because its command had ended.
//! The node must not bounce them again as unconfirmed (contract D1).

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use memchr::memmem;

use crate::meter::COMMAND_NOT_RUNNING;
use crate::outbox::{Delivery, Progress, stanzas_in};
use crate::xmpp::{Stanza, StanzaKind, may_bounce};

/// A further stanza can bounce twice.
const MAX_REMEMBERED: usize = 16 * 1024;

#[derive(Default)]
pub(super) struct ConnectorBounces {
    /// By the hash of a stanza's name, id and sender. Stanzas without an id can share one.
    counts: BTreeMap<u64, u32>,
}

/// Whether a connector has written `xml` in place of its command.
pub(super) fn is_connector_bounce(xml: &[u8]) -> bool {
    memmem::find(xml, COMMAND_NOT_RUNNING.as_bytes()).is_some()
}

impl ConnectorBounces {
    pub(super) fn add(&mut self, buffer: &[u8], bounce: &Stanza) {
        if self.counts.len() < MAX_REMEMBERED {
            let key = key(buffer, bounce, bounce.recipient_in(buffer));
            let count = self.counts.entry(key).or_default();
            *count = count.saturating_add(1);
        }
    }

    /// `deliveries` without the stanzas that have bounced, and without presence if it `spares_presence`.
    /// They must have no receipts.
    pub(super) fn remove_from(
        &mut self,
        deliveries: Vec<Delivery>,
        spares_presence: bool,
    ) -> Vec<Delivery> {
        if self.counts.is_empty() && !spares_presence {
            return deliveries;
        }
        let mut rest = Vec::new();
        for mut delivery in deliveries {
            let (buffer, mut start) = (delivery.bytes.clone(), 0);
            for stanza in stanzas_in(&buffer) {
                let end = stanza.span.end as usize;
                let bytes = end - std::mem::replace(&mut start, end);
                let single = delivery.take_first(Progress { stanzas: 1, bytes });
                let key = key(&buffer, &stanza, stanza.sender_in(&buffer));
                match self.counts.get_mut(&key) {
                    Some(count @ 1..) if may_bounce(&buffer, &stanza) => *count -= 1,
                    _ if spares_presence && stanza.kind == StanzaKind::Presence => {}
                    _ => rest.push(single),
                }
            }
        }
        rest
    }
}

fn key(buffer: &[u8], stanza: &Stanza, sender: &[u8]) -> u64 {
    let id = stanza.id.map(|id| id.of(buffer));
    BuildHasherDefault::<DefaultHasher>::default().hash_one((stanza.kind as u8, id, sender))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_d1_each_bounce_of_a_connector_replaces_one_of_the_node() {
        let mut bounces = ConnectorBounces::default();
        let errors = b"<message to='a@x' id='2' type='error'/><presence to='a@x' type='error'/>";
        for bounce in stanzas_in(errors) {
            bounces.add(errors, &bounce);
        }
        let stanzas = [
            "<message from='a@x' id='1'/>",
            "<message from='b@x' id='2'/>",
            "<message from='a@x' id='2' type='error'/>",
            "<message from='a@x' id='2'/>",
            "<presence from='a@x'/>",
            "<presence from='a@x'/>",
        ];
        let rest = bounces.remove_from(vec![Delivery::reply(stanzas.concat().into(), 6)], false);
        let rest = Vec::from_iter(rest.iter().map(|it| str::from_utf8(&it.bytes).unwrap()));
        assert_eq!(rest, [0, 1, 2, 5].map(|index| stanzas[index]));
    }
}
