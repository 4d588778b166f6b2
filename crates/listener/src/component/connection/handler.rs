//! Separates an open component stream's input into stanzas, ping replies and resumption elements.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::pings::{PingKey, Pings, is_for_ping_sender};
use super::resumable::ResumableInput;
use crate::component::router::RouteSession;
use crate::outbox::{Delivery, Outbox};
use crate::settings::ConnectionSettings;
use crate::wire::{ReadEnd, StreamHandler, note_stream_error};
use crate::xmpp::xml::Framer;
use crate::xmpp::{SenderRule, Stanza, StanzaCondition, StanzaFault};

/// The reader's handler for a component's open stream.
pub(super) struct ComponentHandler<S> {
    pub(super) rule: SenderRule,
    pub(super) settings: Arc<ConnectionSettings>,
    pub(super) session: S,
    pub(super) outbox: Arc<Outbox>,
    /// `None` on a plain XEP-0114 stream.
    pub(super) resumable: Option<Box<ResumableInput>>,
    pub(super) pings: Option<Arc<Pings>>,
    /// Also recognises the replies to an earlier connection's pings while this one has none.
    pub(super) ping_key: PingKey,
}

impl<S: RouteSession> StreamHandler for ComponentHandler<S> {
    fn is_for_stream(&mut self, buffer: &[u8], element: &Stanza) -> bool {
        let resumable = self.resumable.as_ref();
        element.is_stream_error()
            || self.ping_key.reply_in(buffer, element).is_some()
            || is_for_ping_sender(buffer, element, &self.rule.domain)
            || resumable.is_some_and(|it| it.claims(buffer, element))
    }

    fn note_stanza(&mut self) {
        if let Some(resumable) = &mut self.resumable {
            resumable.note_stanza();
        }
    }

    #[inline]
    fn inspect(&mut self, buffer: &[u8], stanza: &Stanza) {
        let Some(pings) = &self.pings else { return };
        if self.resumable.is_some()
            && stanza.kind_attribute.map(|kind| kind.of(buffer)) == Some(b"error")
        {
            pings.note_error(buffer, stanza);
        } else {
            pings.note_stanza();
        }
    }

    fn note_input(&mut self) -> bool {
        self.rule.check_from = self.settings.checks_from();
        self.resumable
            .as_ref()
            .is_some_and(|it| it.acks.note_input())
    }

    fn note_idle(&mut self) {
        if let Some(resumable) = &self.resumable {
            resumable.acks.note_idle();
        }
    }

    fn uncertain(&self) -> Option<u32> {
        self.resumable.as_ref()?.uncertain
    }

    fn end_uncertain(&mut self) {
        if let Some(resumable) = &mut self.resumable {
            resumable.uncertain = None;
        }
    }

    fn handle_element(
        &mut self,
        _: &Framer,
        buffer: &[u8],
        element: &Stanza,
    ) -> ControlFlow<ReadEnd> {
        let reply = self.ping_key.reply_in(buffer, element);
        if (reply.is_some() || is_for_ping_sender(buffer, element, &self.rule.domain))
            && !self
                .resumable
                .as_ref()
                .is_some_and(|it| it.claims(buffer, element))
        {
            if let Some(resumable) = &mut self.resumable {
                resumable.note_stanza();
            }
            match (&self.pings, reply) {
                (Some(pings), Some(reply)) => pings.receive(reply, element.span.of(buffer)),
                (Some(pings), None) => pings.note_stanza(),
                (None, _) => {}
            }
            return ControlFlow::Continue(());
        }
        match &mut self.resumable {
            Some(resumable) if !element.is_stream_error() => {
                let is_starting = || self.outbox.meter().is_command_starting() == Some(true);
                let (was_starting, pings) = (is_starting(), self.pings.as_deref());
                let result = resumable.handle_element(
                    buffer,
                    element,
                    &self.outbox,
                    pings,
                    &mut self.session,
                );
                if let Some(pings) = pings.filter(|_| is_starting() != was_starting) {
                    pings.note_command(was_starting);
                }
                match result {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(error) => ControlFlow::Break(ReadEnd::Refused(error)),
                }
            }
            _ => {
                note_stream_error(buffer, element);
                ControlFlow::Break(ReadEnd::Ended)
            }
        }
    }

    fn rule(&self) -> &SenderRule {
        &self.rule
    }

    /// `check_from = false` does not extend to other declared names (contract L5).
    #[inline]
    fn veto(&self, buffer: &[u8], stanza: &Stanza) -> Option<StanzaFault> {
        let from = stanza.from.filter(|_| !self.rule.check_from)?.of(buffer);
        self.settings
            .is_reserved_for_another(from)
            .then(|| StanzaFault {
                condition: StanzaCondition::BadRequest,
                text: "the \"from\" is at the domain of another [[component]]".into(),
            })
    }

    fn session(&mut self) -> &mut impl RouteSession {
        &mut self.session
    }

    fn send_bounce(&self, reply: Delivery) -> bool {
        self.outbox.push_reply(reply).is_ok()
    }
}
