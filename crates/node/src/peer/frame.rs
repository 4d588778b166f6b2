//! Wire encoding of frames (`proto::Batch`) and their destinations.

use switchyard_listener::system::HashMap;
use switchyard_registry::{DomainKey, Name, RegistrationId};

use super::{Destination, LinkBatch, proto};

/// Encodes `batches`, numbered from `first_seq`, as one frame. Each destination is listed once.
pub(super) fn encode<'a>(
    first_seq: u64,
    rejects_seen: u64,
    batches: impl Iterator<Item = &'a LinkBatch>,
) -> proto::Batch {
    let mut table = DestinationTable::default();
    let batches = batches
        .map(|batch| proto::Parcel {
            destination: table.index(&batch.to),
            count: batch.delivery.count,
            stanzas: batch.delivery.bytes.clone(),
        })
        .collect();
    proto::Batch {
        first_seq,
        rejects_seen,
        destinations: table.destinations,
        parcels: batches,
        ack_now: false,
    }
}

/// Returns `None` if the name is not a valid domain.
pub(super) fn decode_destination(destination: &proto::Destination) -> Option<Destination> {
    let name = Name {
        domain: DomainKey::read(&destination.name)?,
        is_subdomain: destination.is_subdomain,
    };
    Some(Destination {
        name,
        registration: RegistrationId(destination.registration),
    })
}

pub(super) fn encode_destination(destination: &Destination) -> proto::Destination {
    proto::Destination {
        name: destination.name.domain.as_str().to_owned(),
        is_subdomain: destination.name.is_subdomain,
        registration: destination.registration.0,
    }
}

/// The destinations of the frame being encoded, without duplicates.
#[derive(Default)]
struct DestinationTable<'a> {
    destinations: Vec<proto::Destination>,
    indices: HashMap<&'a Destination, u32>,
    last: Option<(&'a Destination, u32)>,
}

impl<'a> DestinationTable<'a> {
    fn index(&mut self, to: &'a Destination) -> u32 {
        if let Some((_, index)) = self.last.filter(|(last, _)| *last == to) {
            return index;
        }
        let destinations = &mut self.destinations;
        let index = *self.indices.entry(to).or_insert_with(|| {
            destinations.push(encode_destination(to));
            // Cannot overflow: each batch takes at least one byte of the frame.
            u32::try_from(destinations.len() - 1).unwrap_or(u32::MAX)
        });
        self.last = Some((to, index));
        index
    }
}
