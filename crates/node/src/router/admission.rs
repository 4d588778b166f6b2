//! What may reach a component: which stanzas of a delivery the access rule of its listener lets in (contract L2), and
//! whether servers of elsewhere may write to it (contract F2).

use switchyard_listener::{
    AccessRule, Decision, Delivery, Outbox, Portion, Progress, Span, Stanza,
};

use crate::stanzas::stanzas_in;

/// What a rule says about the stanzas of a delivery.
#[derive(Debug)]
pub(super) enum Admission {
    /// All may go on.
    All,
    /// None may.
    None,
    /// All but these may.
    AllBut(Vec<Portion>),
}

/// Whether it comes from a server of elsewhere.
pub(super) fn is_from_outside(delivery: &Delivery) -> bool {
    let origin = delivery.origin.as_ref();
    origin.is_some_and(|origin| origin.sender.is_outside)
}

/// Whether what comes from there may be put into `outbox`.
pub(super) fn may_enter(outbox: &Outbox, delivery: &Delivery) -> bool {
    !is_from_outside(delivery) || outbox.is_federated()
}

impl Admission {
    /// Asks `rule` about the sender of each stanza in `delivery`; neighbours of one sender cost a
    /// comparison.
    pub(super) fn of(delivery: &Delivery, rule: &AccessRule) -> Self {
        let stanzas = stanzas_in(&delivery.bytes);
        let mut last = None;
        let decide = |stanza: &Stanza| {
            let from = stanza.from.map_or(&[][..], |from| from.of(&delivery.bytes));
            match last {
                Some((sender, decision)) if sender == from => decision,
                _ => {
                    let decision = rule.decide(from);
                    last = Some((from, decision));
                    decision
                }
            }
        };
        let decisions: Vec<Decision> = stanzas.iter().map(decide).collect();
        if !decisions.contains(&Decision::Deny) {
            return Self::All;
        }
        if !decisions.contains(&Decision::Allow) {
            return Self::None;
        }
        let stanzas = stanzas.iter().zip(decisions);
        let denied = stanzas.filter(|(_, decision)| *decision == Decision::Deny);
        Self::AllBut(portions(denied.map(|(stanza, _)| stanza.span)))
    }
}

/// Neighbours become one.
fn portions(stanzas: impl Iterator<Item = Span>) -> Vec<Portion> {
    let mut portions: Vec<Portion> = Vec::new();
    for stanza in stanzas {
        let (offset, bytes) = (stanza.start as usize, (stanza.end - stanza.start) as usize);
        let last = portions.last_mut();
        match last.filter(|last| last.offset + last.size.bytes == offset) {
            Some(last) => {
                last.size.stanzas += 1;
                last.size.bytes += bytes;
            }
            None => portions.push(Portion {
                offset,
                size: Progress { stanzas: 1, bytes },
            }),
        }
    }
    portions
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use switchyard_listener::{
        AccessClass, AccessClause, AccessPattern, AccessScope, JidPart, PartTest,
    };

    use super::*;

    /// Everybody but bob.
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

    fn delivery(senders: &str) -> Delivery {
        let stanza = |sender| format!("<message from='{sender}@a.example' to='b.example'/>");
        let stanzas: Vec<String> = senders.split_whitespace().map(stanza).collect();
        Delivery::reply(Bytes::from(stanzas.concat()), stanzas.len() as u32)
    }

    #[test]
    fn contract_l2_each_stanza_of_a_run_is_let_in_or_denied_in_order() {
        assert!(matches!(
            Admission::of(&delivery("alice carol"), &rule()),
            Admission::All
        ));
        assert!(matches!(
            Admission::of(&delivery("bob BOB"), &rule()),
            Admission::None
        ));
        let mut mixed = delivery("bob alice alice Bob bob carol");
        let Admission::AllBut(denied) = Admission::of(&mixed, &rule()) else {
            panic!("neither all nor none");
        };
        let denied = mixed.take_out(&denied);
        for (part, expected) in [(mixed, "alice alice carol"), (denied, "bob Bob bob")] {
            let expected = delivery(expected);
            assert_eq!(part.bytes, expected.bytes);
            assert_eq!(part.count, expected.count);
        }
    }
}
