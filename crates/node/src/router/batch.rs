//! The unit of routing: a delivery with the envelope that decides its route.

use std::collections::BTreeMap;

use switchyard_listener::jid::{self, domain_of};
use switchyard_listener::{Delivery, Domain, Progress, Sender, Stanza};

use crate::instances::InstanceStreamId;
use crate::stanzas::{split, stanzas_in};

/// Consecutive stanzas of one connection that share a route.
#[derive(Debug)]
pub(crate) struct RouteBatch {
    pub(crate) delivery: Delivery,
    pub(crate) envelope: Envelope,
}

/// What routing needs to know about a batch without parsing it.
#[derive(Debug, Clone)]
pub(crate) struct Envelope {
    pub(crate) to: Domain,
    /// The source domain. Only routes to remote domains depend on it, so other batches have none.
    pub(crate) from: Option<Domain>,
    /// The number of quorum reads that had started when the stanzas were read (contract R7).
    pub(crate) ticket: u64,
    /// The egress must look at each stanza, because an address is unusual.
    pub(crate) needs_inspection: bool,
    /// For replies to an ended connection: its stream, which gets them if it is awaited or has
    /// resumed.
    pub(crate) stream: Option<InstanceStreamId>,
    /// The stanzas come from a room's gate. A full outbox takes them, or later ones would overtake.
    pub(crate) is_released: bool,
}

impl Envelope {
    pub(crate) fn new(to: Domain, ticket: u64) -> Self {
        Self {
            to,
            from: None,
            ticket,
            needs_inspection: false,
            stream: None,
            is_released: false,
        }
    }
}

impl RouteBatch {
    /// The connection that sent the batch. The router's own replies have none.
    pub(crate) fn sender(&self) -> Option<&Sender> {
        self.delivery.origin.as_ref().map(|origin| &*origin.sender)
    }

    pub(crate) fn len(&self) -> usize {
        self.delivery.bytes.len()
    }

    /// Rebuilds batches from a delivery that has no envelope. Stanzas without a valid destination
    /// are errors.
    pub(crate) fn recover(
        delivery: Delivery,
        ticket: u64,
        is_remote: impl Fn(&Domain) -> bool,
    ) -> Vec<Result<Self, Delivery>> {
        let bytes = delivery.bytes.clone();
        let mut last: Option<(&[u8], bool)> = None;
        let runs = split(delivery.into(), |stanza| {
            let to = domain_of(stanza.recipient_in(&bytes));
            last.take_if(|(last, _)| *last != to);
            let (_, by_source) = last.get_or_insert_with(|| {
                (to, jid::prepared_domain(to).is_ok_and(|to| is_remote(&to)))
            });
            (to, by_source.then(|| domain_of(stanza.sender_in(&bytes))))
        });
        let batches = runs.into_iter().map(|((to, from), delivery)| {
            let Ok(to) = jid::prepared_domain(to) else {
                return Err(delivery);
            };
            let from = from.and_then(|from| jid::prepared_domain(from).ok());
            let envelope = Envelope {
                from,
                needs_inspection: true,
                ..Envelope::new(to, ticket)
            };
            Ok(Self { delivery, envelope })
        });
        batches.collect()
    }
}

/// Splits `delivery` into one part for each `key`. The stanzas of a part keep their order.
pub(crate) fn group<K: Ord>(
    mut delivery: Delivery,
    mut key: impl FnMut(&Stanza) -> K,
) -> Vec<(K, Delivery)> {
    let mut groups = BTreeMap::<K, (u32, Vec<u8>)>::new();
    for stanza in stanzas_in(&delivery.bytes) {
        let (count, bytes) = groups.entry(key(&stanza)).or_default();
        *count += 1;
        bytes.extend_from_slice(stanza.span.of(&delivery.bytes));
    }
    let parts = groups.into_iter().map(|(key, (stanzas, bytes))| {
        let mut part = delivery.take_first(Progress {
            stanzas,
            bytes: bytes.len(),
        });
        part.bytes = bytes.into_boxed_slice().into();
        (key, part)
    });
    parts.collect()
}
