//! Passes a connection's iqs to its instance, and decides whether requests need a tag (contract B2,
//! B5).

use std::sync::Arc;

use switchyard_listener::jid::{self, domain_of};
use switchyard_listener::{Outbox, Stanza, StanzaKind};
use tokio::time::Instant;

use crate::instances::{LocalInstance, Requester, RouteGeneration, Tag};
use crate::router::resolver::Resolver;
use crate::stanzas::StanzaBuffer;

/// The connection's instance, with the decision for the last source domain.
pub(super) struct IqSource {
    pub(super) instance: Arc<LocalInstance>,
    spelling: Box<[u8]>,
    generation: Option<RouteGeneration>,
    requester: Requester,
}

impl IqSource {
    /// Passes the iqs of the connection of `outbox` to its instance. Returns all `stanzas`
    /// rewritten, if it changes or drops any. `source` is empty until the first iq.
    pub(super) fn send(
        source: &mut Option<Box<Self>>,
        resolver: &Resolver,
        outbox: &Outbox,
        bytes: &[u8],
        stanzas: &[Stanza],
    ) -> Option<StanzaBuffer> {
        let mut iqs = stanzas
            .iter()
            .filter(|it| it.kind == StanzaKind::Iq)
            .peekable();
        iqs.peek()?;
        if source.is_none() {
            let locals = &resolver.domains.cluster.locals;
            let instance = iqs.find_map(|iq| {
                let domain = jid::prepared_domain(iq.sender_in(bytes)).ok()?;
                locals.with_outbox(domain.as_str(), outbox)
            });
            let instance = instance.or_else(|| locals.draining_with(outbox))?;
            *source = Some(Box::new(Self {
                instance,
                spelling: Box::default(),
                generation: None,
                requester: Requester::Foreign,
            }));
        }
        let source = source.as_mut()?;
        let instance = Arc::clone(&source.instance);
        let requester = |it: &Stanza| source.requester(resolver, domain_of(it.sender_in(bytes)));
        let mut state = instance.state.lock();
        state.send(bytes, stanzas, requester, Instant::now())
    }

    fn requester(&mut self, resolver: &Resolver, spelling: &[u8]) -> Requester {
        let generation = Some(resolver.domains.cluster.generation());
        let is_same_domain = *self.spelling == *spelling;
        if self.generation == generation && is_same_domain {
            return self.requester;
        }
        (self.generation, self.spelling) = (generation, spelling.into());
        let found = jid::prepared_domain(spelling).ok().and_then(|domain| {
            let (id, has_others) = resolver.identify(&domain, &self.instance)?;
            Some(match has_others {
                true => Requester::Tagged(Tag::new(&domain, id)),
                false => Requester::Sole(Tag::new(&domain, id)),
            })
        });
        // A closing connection is no longer listed, but its instance may return.
        let unlisted = if is_same_domain {
            self.requester
        } else {
            Requester::Foreign
        };
        self.requester = found.unwrap_or(unlisted);
        self.requester
    }
}
