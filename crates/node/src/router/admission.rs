//! Selects the stanzas of a delivery that a component must not receive (contract L2, G2, B2).

use switchyard_listener::{AccessRule, Decision, DeliveryPart, Progress, Span, Stanza};
use tokio::time::Instant;

use crate::instances::LocalInstance;
use crate::stanzas::FramedDelivery;

/// The stanzas for which `is_rejected` holds.
pub(super) fn select(
    delivery: &FramedDelivery,
    mut is_rejected: impl FnMut(&Stanza) -> bool,
) -> Vec<DeliveryPart> {
    let rejected = delivery.stanzas().iter().filter(|it| is_rejected(it));
    parts(rejected.map(|it| it.span))
}

/// The stanzas whose sender `rule` denies. Consecutive stanzas of one sender share one decision.
pub(super) fn denied(delivery: &FramedDelivery, rule: &AccessRule) -> Vec<DeliveryPart> {
    let mut last = None;
    select(delivery, |stanza| {
        let from = stanza.sender_in(&delivery.bytes);
        last.take_if(|(sender, _)| *sender != from);
        last.get_or_insert_with(|| (from, rule.decide(from))).1 == Decision::Deny
    })
}

/// The responses to requests of an instance that has left.
pub(super) fn orphans(delivery: &FramedDelivery, instance: &LocalInstance) -> Vec<DeliveryPart> {
    let mut state = instance.state.lock();
    if !state.may_have_strays(delivery, Instant::now) {
        return Vec::new();
    }
    select(delivery, |it| state.is_stray(&delivery.bytes, it))
}

/// Merges adjacent spans into parts.
fn parts(stanzas: impl Iterator<Item = Span>) -> Vec<DeliveryPart> {
    let mut parts: Vec<DeliveryPart> = Vec::new();
    for stanza in stanzas {
        let (offset, bytes) = (stanza.start as usize, (stanza.end - stanza.start) as usize);
        let last = parts.last_mut();
        match last.filter(|last| last.offset + last.size.bytes == offset) {
            Some(last) => {
                last.size.stanzas += 1;
                last.size.bytes += bytes;
            }
            None => parts.push(DeliveryPart {
                offset,
                size: Progress { stanzas: 1, bytes },
            }),
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use switchyard_listener::{
        AccessClass, AccessClause, AccessPattern, AccessScope, Delivery, JidPart, PartTest,
    };

    use super::*;

    /// Allows everybody except bob.
    fn rule() -> AccessRule {
        let bob = vec![(JidPart::User, PartTest::is(JidPart::User, "bob").unwrap())];
        let bob = AccessPattern::new(AccessScope::All, bob);
        AccessRule::new(vec![
            AccessClause {
                class: AccessClass::Patterns([bob].into()),
                decision: Decision::Deny,
            },
            AccessClause {
                class: AccessClass::All,
                decision: Decision::Allow,
            },
        ])
    }

    fn delivery(senders: &str) -> FramedDelivery {
        let stanza = |sender| format!("<message from='{sender}@a.example' to='b.example'/>");
        let stanzas: Vec<String> = senders.split_whitespace().map(stanza).collect();
        Delivery::reply(Bytes::from(stanzas.concat()), stanzas.len() as u32).into()
    }

    #[test]
    fn contract_l2_each_stanza_of_a_delivery_is_allowed_or_denied_in_order() {
        assert!(denied(&delivery("alice carol"), &rule()).is_empty());
        let mut mixed = delivery("bob alice alice Bob bob carol");
        let denied = mixed.take_out(&denied(&mixed, &rule()));
        for (part, expected) in [
            (mixed.into_delivery(), "alice alice carol"),
            (denied, "bob Bob bob"),
        ] {
            let expected = delivery(expected);
            assert_eq!(part.bytes, expected.bytes);
            assert_eq!(part.count, expected.count);
        }
    }
}
