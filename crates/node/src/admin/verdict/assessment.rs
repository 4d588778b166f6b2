//! Decides whether a domain works.

use super::facts::{DomainFacts, InstanceFacts};
use super::fault::{Fault, InstanceFault};
use super::proto::UplinkHealth;
use crate::admin::traffic::Role;

/// The faults of further instances are only counted.
const MAX_INSTANCE_FAULTS: usize = 3;

/// `DomainStatus.state`, by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum DomainState {
    Ok,
    Warning,
    /// What an operator sees in place of any verdict of a node without a quorum.
    Unknown,
    Down,
}

/// What a domain needs in order to work. The names are the conditions of `/readyz/DOMAIN`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Requirement {
    Instance,
    Uplink,
    Quorum,
}

#[derive(Debug, Default)]
pub(crate) struct Verdict<'a> {
    /// Why the domain is down.
    pub(crate) outages: Vec<(Requirement, Fault<'a>)>,
    pub(crate) warnings: Vec<Fault<'a>>,
}

/// The verdict behind `status`, `health --domain`, `/readyz/DOMAIN`, `top`, the page and the
/// metrics.
pub(crate) fn assess(facts: &DomainFacts) -> Verdict<'_> {
    let mut verdict = Verdict::default();
    if !facts.has_quorum {
        verdict.outages.push((Requirement::Quorum, Fault::NoQuorum));
    }
    verdict.check_copies(facts);
    verdict.check_uplinks(facts);
    verdict.check_instances(facts);
    verdict.check_delivery(facts);
    verdict
}

impl<'a> Verdict<'a> {
    pub(crate) const fn state(&self) -> DomainState {
        match (self.outages.is_empty(), self.warnings.is_empty()) {
            (false, _) => DomainState::Down,
            (true, false) => DomainState::Warning,
            (true, true) => DomainState::Ok,
        }
    }

    /// The reasons for the state, most severe first.
    pub(crate) fn problems(&self, domain: &str) -> Vec<String> {
        let outages = self.outages.iter().map(|(_, fault)| fault);
        let faults = outages.chain(&self.warnings);
        faults.map(|fault| fault.describe(domain)).collect()
    }

    fn add(&mut self, unmet: Option<Requirement>, fault: Fault<'a>) {
        match unmet {
            Some(requirement) => self.outages.push((requirement, fault)),
            None => self.warnings.push(fault),
        }
    }

    fn check_copies(&mut self, facts: &'a DomainFacts) {
        let (connected, copies) = (facts.reachable().count() as u64, facts.copies.unwrap_or(0));
        let chosen = || facts.reachable().filter(|copy| copy.is_chosen);
        if chosen().next().is_none() {
            let fault = match connected {
                0 if facts.instances.is_empty() => Fault::NoInstance(facts.history.ends.last()),
                0 => Fault::NoInstance(None),
                _ => Fault::NoActiveInstance,
            };
            return self.add(Some(Requirement::Instance), fault);
        }
        if chosen().all(|copy| copy.role == Role::Draining) {
            self.warnings.push(Fault::OnlyDraining);
        }
        if connected < copies {
            self.warnings
                .push(Fault::TooFewCopies { connected, copies });
        }
        // The replacement of a draining copy may have started.
        let staying = facts.reachable().filter(|copy| copy.role != Role::Draining);
        let connected = staying.count() as u64;
        if facts.has_written_copies && connected > copies {
            self.warnings
                .push(Fault::TooManyCopies { connected, copies });
        }
        if let Some((count, last)) = facts.history.crash_loop(connected.max(copies) as usize) {
            self.warnings.push(Fault::CrashLoop(count, last));
        }
    }

    fn check_uplinks(&mut self, facts: &'a DomainFacts) {
        let is_down = facts.best_uplink().is_some_and(|best| !best.delivers());
        for uplink in &facts.uplinks {
            match uplink.symptom.health() {
                UplinkHealth::Open => {}
                UplinkHealth::Connecting if !is_down => {}
                _ => self.add(
                    is_down.then_some(Requirement::Uplink),
                    Fault::Uplink(uplink),
                ),
            }
        }
    }

    fn check_instances(&mut self, facts: &'a DomainFacts) {
        let is_served = facts.instances.iter().any(InstanceFacts::serves);
        let instances = facts
            .instances
            .iter()
            .filter_map(|copy| Some((!is_served && copy.takes_traffic(), fault_of(copy)?)));
        let connectors = facts.connectors.iter().filter_map(|connector| {
            let (machine, role) = (&*connector.machine, Role::Standby);
            let fault = InstanceFault::of(connector, false)?;
            Some((
                false,
                Fault::Instance {
                    machine,
                    role,
                    fault,
                },
            ))
        });
        let mut faults: Vec<_> = instances.chain(connectors).collect();
        faults.sort_by_key(|(is_outage, _)| !is_outage);
        let (mut shown, mut more) = (Vec::<String>::new(), 0);
        for (is_outage, mut fault) in faults {
            // Different faults can read the same, for example those of two copies on one machine.
            let is_repeated = shown.contains(&fault.describe(""));
            fault.shorten(&shown);
            let text = fault.describe("");
            if is_repeated || shown.contains(&text) {
                continue;
            }
            if shown.len() < MAX_INSTANCE_FAULTS {
                shown.push(text);
                self.add(is_outage.then_some(Requirement::Instance), fault);
            } else {
                more += 1;
            }
        }
        self.warnings
            .extend((more > 0).then_some(Fault::MoreInstances(more)));
    }

    fn check_delivery(&mut self, facts: &'a DomainFacts) {
        // During an outage, these are only its effects.
        if self.outages.is_empty() {
            let (warnings, joins) = (&mut self.warnings, facts.waiting_joins);
            warnings.extend(facts.silent_nodes.iter().map(|node| Fault::Silent { node }));
            warnings.extend((joins > 0).then_some(Fault::WaitingJoins(joins)));
            warnings.extend(facts.has_delayed_stanzas.then_some(Fault::DelayedStanzas));
        }
        self.warnings
            .extend(facts.is_at_join_limit.then_some(Fault::JoinLimit));
    }
}

fn fault_of(copy: &InstanceFacts) -> Option<Fault<'_>> {
    let node = &*copy.node;
    Some(match copy.role {
        Role::Awaited => Fault::Awaited { node },
        _ if !copy.is_reachable => Fault::Unreachable { node },
        role => Fault::Instance {
            machine: &copy.symptoms.machine,
            role,
            fault: InstanceFault::of(&copy.symptoms, copy.is_chosen)?,
        },
    })
}
