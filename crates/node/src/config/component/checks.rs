//! Reports a `[[component]]` that contradicts itself or the rest of the file.

use switchyard_listener::{Balance, ConflictBehaviour, Domain, ListenerConfig, SecretSet};

use super::DeclaredComponent;
use crate::config::parser::{FromFiles, Section};
use crate::config::uplink::{DEFAULT_MAX_STANZA_SIZE, MIN_STANZA_SIZE, UplinkSection};
use crate::config::{ComponentListener, NodeSection};

impl DeclaredComponent {
    /// Warns about listeners that contradict the declaration.
    pub(super) fn compare_with(
        &self,
        listeners: &[ComponentListener],
        hosts: &[Domain],
        section: &Section<'_>,
    ) {
        let domain = &self.domain;
        if !listeners.is_empty()
            && !listeners
                .iter()
                .any(|listener| listener.allows(domain, hosts))
        {
            let message =
                format!("the domains of every listener exclude {domain}, so it cannot connect");
            section.warn_at_key("domain", &message);
        }
        for ListenerConfig {
            address, secrets, ..
        } in listeners.iter().map(|listener| &listener.config)
        {
            if secrets.by_name().contains_key(domain) {
                let message = format!(
                    "the entry for {domain} in the passwords of {address} has no effect: remove it"
                );
                section.warn_at_key("domain", &message);
            }
            let mut shared = secrets.shared().into_iter().flat_map(SecretSet::secrets);
            if shared.any(|secret| self.declaration.secrets.secrets().any(|own| own == secret)) {
                let message = format!(
                    "this is also the secret of the listener on {address}, so each of its \
                     components can log in as {domain}"
                );
                section.warn_at_key(self.origin.key(), &message);
            }
        }
    }

    /// Reports the keys for several copies, if `conflict_behaviour` allows only one.
    pub(super) fn check_single_copy(&self, section: &Section<'_>) {
        let behaviour = self.declaration.conflict;
        if behaviour == ConflictBehaviour::Share {
            return;
        }
        let cause = format!("conflict_behaviour = \"{behaviour}\" allows only one copy");
        if self.copies > 1 {
            section.error_at_key("copies", &format!("{cause}: remove one of the two keys"));
        }
        if self.declaration.balance != Balance::Standby {
            let message = format!(
                "{cause}, and only \"standby\" makes a connector's command wait for the previous \
                 one to exit: remove one of the two keys"
            );
            section.warn_at_key("balance", &message);
        }
    }

    /// Warns if `max_stanza_size` is implausibly small, or above another limit on the same stanzas.
    pub(super) fn check_size(
        &self,
        uplinks: &[FromFiles<UplinkSection>],
        node: Option<&NodeSection>,
        section: &Section<'_>,
    ) {
        let Some(size) = self.declaration.max_stanza_size else {
            return;
        };
        let warn = |message: String| section.warn_at_key("max_stanza_size", &message);
        if size < MIN_STANZA_SIZE {
            warn(format!(
                "is in bytes, and a larger stanza ends the component's stream: XMPP software \
                 expects at least {MIN_STANZA_SIZE}"
            ));
        }
        let (is_finite, size) = (size != u32::MAX, size as usize);
        if let Some(budget) = node.map(|node| node.max_outbox_bytes)
            && is_finite
            && size > budget / 2
        {
            warn(format!(
                "is more than half of node.max_outbox_bytes ({budget}), so one stanza can delay \
                 all others: raise that key"
            ));
        }
        for uplink in uplinks.iter().map(|uplink| &uplink.value) {
            let is_own = uplink.domains.iter().any(|(name, _)| *name == self.domain);
            let limit = uplink.max_stanza_size;
            // Any other limit is the operator's choice.
            if is_own && limit == DEFAULT_MAX_STANZA_SIZE && size > limit {
                warn(format!(
                    "the [[uplink]] to {} still bounces stanzas above {limit} bytes: set its \
                     max_stanza_size too",
                    uplink.server
                ));
            }
        }
    }
}
