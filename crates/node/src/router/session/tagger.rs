//! Tags the iq requests of an instance while its domain has other instances (contract B2).

use std::sync::Arc;

use bytes::Bytes;
use switchyard_listener::{Outbox, Stanza, jid};
use tokio::time::Instant;

use crate::router::balance::{Tag, is_request};
use crate::router::batch::domain_of;
use crate::router::components::Holder;
use crate::router::resolver::{Generation, Resolver};

/// Caches the decision for the last source domain.
#[derive(Default)]
pub(super) struct Tagger(Option<Box<Source>>);

struct Source {
    spelling: Box<[u8]>,
    generation: Generation,
    /// `None` if the connection is not an instance of the domain.
    holder: Option<Arc<Holder>>,
    /// `None` if it is the only instance.
    tag: Option<Tag>,
}

impl Tagger {
    /// Records the requests that the connection of `outbox` sent. Returns all `stanzas` rewritten, if any needs a tag.
    pub(super) fn tag(
        &mut self,
        resolver: &Resolver,
        outbox: &Outbox,
        bytes: &[u8],
        stanzas: &[Stanza],
    ) -> Option<Bytes> {
        let (mut out, mut written, mut now) = (Vec::new(), 0, None);
        let copy = |stanzas: &[Stanza], out: &mut Vec<u8>| {
            stanzas
                .iter()
                .for_each(|it| out.extend_from_slice(it.span.of(bytes)))
        };
        for (index, stanza) in stanzas
            .iter()
            .enumerate()
            .filter(|(_, it)| is_request(bytes, it))
        {
            let (spelling, generation) =
                (domain_of(stanza.sender_in(bytes)), resolver.generation());
            self.0
                .take_if(|it| it.generation != generation || *it.spelling != *spelling);
            let source = self.0.get_or_insert_with(|| {
                Box::new(Source::new(resolver, outbox, spelling, generation))
            });
            if let Some((holder, id)) = source.holder.as_ref().zip(stanza.id)
                // One record covers all untagged requests of a read.
                && (source.tag.is_some() || now.is_none())
            {
                holder.replica.requests.lock().sent(
                    source.tag,
                    id.of(bytes),
                    *now.get_or_insert_with(Instant::now),
                );
            }
            if let Some(tag) = source.tag {
                copy(&stanzas[written..index], &mut out);
                tag.write(bytes, stanza, &mut out);
                written = index + 1;
            }
        }
        (written > 0).then(|| {
            copy(&stanzas[written..], &mut out);
            out.into()
        })
    }
}

impl Source {
    fn new(resolver: &Resolver, outbox: &Outbox, spelling: &[u8], generation: Generation) -> Self {
        let (domain, topology) = (
            jid::prepared_domain(spelling).ok(),
            &resolver.domains.topology,
        );
        let holder = domain
            .as_ref()
            .and_then(|it| resolver.domains.locals.with_outbox(it.as_str(), outbox));
        let tag = domain
            .zip(holder.as_ref())
            .filter(|(domain, _)| {
                resolver.instances(domain).all.len() > 1 && topology.supports_replicas()
            })
            .map(|(domain, holder)| Tag::new(&domain, topology.own_node(), holder.registration));
        Self {
            spelling: spelling.into(),
            generation,
            holder,
            tag,
        }
    }
}
