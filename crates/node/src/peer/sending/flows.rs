use std::collections::HashMap;
use std::time::Duration;

use slab::Slab;
use switchyard_registry::{Name, RegistrationId};
use tokio::time::Instant;

use crate::peer::{Destination, Lineup};

/// Congestion notices beyond this many destinations are not remembered: such parcels are sent and,
/// at worst, rejected.
const MAX_CONGESTED: usize = 64 * 1024;

/// What a link has under way to each destination, and which of them should be spared.
///
/// Without a bound of its own, one destination that has slowed down would fill the window of the
/// whole link, and its outbox beyond the hard limit, before its congestion notice is back.
#[derive(Debug)]
pub(crate) struct Flows {
    /// By their numbers, which parcels remember.
    flows: Slab<Flow>,
    /// The numbers by name. Most names have one.
    names: HashMap<Name, Vec<usize>>,
    limit: usize,
    /// The receiver asked to hold back what is for them, and how often they have taken something since.
    congested: HashMap<Destination, u64>,
}

/// What is under way to one destination and was sent when its domain had the same instances: whose
/// conversations these are follows from that.
#[derive(Debug)]
struct Flow {
    to: Destination,
    instance_set: Lineup,
    /// What the peer has not taken yet.
    bytes: usize,
    batches: usize,
    /// Parcels that the peer has taken, and has not written yet.
    held: usize,
    /// A parcel found no room; cleared when half of the limit is free again.
    full: bool,
    /// Since when newer stanzas wait for what is under way.
    waiting_since: Option<Instant>,
    /// See [`crate::peer::Parcel::is_overtaken`].
    overtaken: bool,
    /// Goes up whenever the component has taken something.
    progress: u64,
}

impl Flows {
    /// `limit`: bytes of a flow under way at which further parcels are refused.
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            flows: Slab::new(),
            names: HashMap::new(),
            limit,
            congested: HashMap::new(),
        }
    }

    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Whether [`Self::admit`] would take a parcel. Who is told no may wait for
    /// [`Self::release`] or [`Self::set_congested`] to announce relief.
    pub(crate) fn is_open(&mut self, to: &Destination) -> bool {
        let mut is_open = congested_key(&self.congested, to).is_none();
        for id in self.names.get(&to.name).into_iter().flatten() {
            let flow = &mut self.flows[*id];
            if flow.to.registration == to.registration && !flow.overtaken {
                flow.full |= flow.bytes >= self.limit;
                is_open &= !flow.full;
            }
        }
        is_open
    }

    /// Counts a parcel of `bytes` as under way, if there is room for it. Returns the number of its flow.
    pub(crate) fn admit(
        &mut self,
        to: &Destination,
        instance_set: Lineup,
        bytes: usize,
    ) -> Option<usize> {
        if congested_key(&self.congested, to).is_some() {
            return None;
        }
        let id = self.find(to, instance_set);
        let id = id.unwrap_or_else(|| self.begin(to, instance_set));
        let flow = &mut self.flows[id];
        if flow.bytes >= self.limit {
            flow.full = true;
            return None;
        }
        flow.bytes += bytes;
        flow.batches += 1;
        Some(id)
    }

    /// The peer has taken a parcel. True if somebody may be waiting for that.
    pub(crate) fn hold(&mut self, id: usize, bytes: usize) -> bool {
        self.flows[id].held += 1;
        self.release(id, bytes)
    }

    /// Counts a parcel that the peer has not taken as no longer under way. True if somebody may be waiting
    /// for that.
    pub(crate) fn release(&mut self, id: usize, bytes: usize) -> bool {
        let flow = &mut self.flows[id];
        flow.bytes = flow.bytes.saturating_sub(bytes);
        flow.batches = flow.batches.saturating_sub(1);
        let relieved = flow.full && flow.bytes <= self.limit / 2;
        if relieved {
            flow.full = false;
        }
        self.end_if_idle(id);
        relieved
    }

    /// A parcel under way has become shorter.
    pub(crate) fn shrink(&mut self, id: usize, bytes: usize) {
        let flow = &mut self.flows[id];
        flow.bytes = flow.bytes.saturating_sub(bytes);
    }

    /// The peer no longer has a parcel that it had taken.
    pub(crate) fn settle(&mut self, id: usize) {
        let flow = &mut self.flows[id];
        flow.held = flow.held.saturating_sub(1);
        self.advance(id);
        self.end_if_idle(id);
    }

    /// The component has taken some of a parcel.
    pub(crate) fn advance(&mut self, id: usize) {
        let flow = &mut self.flows[id];
        flow.progress += 1;
        if let Some(key) = congested_key(&self.congested, &flow.to)
            && let Some(progress) = self.congested.get_mut(&key)
        {
            *progress += 1;
        }
    }

    /// Changes whenever the component has taken something.
    pub(crate) fn progress(&self, to: &Destination) -> u64 {
        if let Some(key) = congested_key(&self.congested, to)
            && let Some(progress) = self.congested.get(&key)
        {
            // Flows may end meanwhile.
            return *progress;
        }
        let flows = self.names.get(&to.name).into_iter().flatten();
        let flows = flows.map(|id| &self.flows[*id]);
        let of_component = flows.filter(|flow| flow.to.registration == to.registration);
        of_component.map(|flow| flow.progress).sum()
    }

    /// Whether anything for `names` is under way.
    pub(crate) fn has_in_flight(&self, names: &[Name]) -> bool {
        names.iter().any(|name| self.names.contains_key(name))
    }

    /// Those of `names` by which something may yet come back that would have to be sent elsewhere, but for
    /// the registrations that `is_retained`.
    pub(crate) fn unsettled(
        &mut self,
        names: &[Name],
        is_retained: impl Fn(RegistrationId, Lineup) -> bool,
    ) -> Vec<usize> {
        let mut unsettled = Vec::new();
        for name in names {
            for id in self.names.get(name).into_iter().flatten() {
                let flow = &mut self.flows[*id];
                if is_retained(flow.to.registration, flow.instance_set) {
                    // If others come and go, waiting begins anew.
                    flow.waiting_since = None;
                } else if flow.batches + flow.held > 0 && !flow.overtaken {
                    unsettled.push(*id);
                }
            }
        }
        unsettled
    }

    /// Whether newer stanzas go on waiting for what is under way in `flows`: not for longer than `timeout`.
    pub(crate) fn should_wait_for(&mut self, flows: &[usize], timeout: Duration) -> bool {
        let mut is_over = |flow: &usize| {
            let since = self.flows[*flow].waiting_since;
            let since = *self.flows[*flow]
                .waiting_since
                .insert(since.unwrap_or_else(Instant::now));
            since.elapsed() >= timeout
        };
        // Each of them, so that all begin now.
        flows.iter().filter(|flow| is_over(flow)).count() == 0
    }

    /// Newer stanzas go elsewhere from now on.
    pub(crate) fn overtake(&mut self, id: usize) {
        self.flows[id].overtaken = true;
    }

    pub(crate) fn is_overtaken(&self, id: usize) -> bool {
        self.flows[id].overtaken
    }

    /// The receiver asks to hold back, or no longer does. True if somebody may be waiting for that.
    pub(crate) fn set_congested(&mut self, to: &Destination, congested: bool) -> bool {
        if !congested {
            return self.congested.remove(to).is_some();
        }
        if self.congested.len() < MAX_CONGESTED {
            self.congested.entry(to.clone()).or_default();
        }
        false
    }

    /// Forgets all notices: they hold for one stream. True if somebody may be waiting for that.
    pub(crate) fn clear_congestion(&mut self) -> bool {
        !std::mem::take(&mut self.congested).is_empty()
    }

    /// Nothing is under way.
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    fn find(&self, to: &Destination, instance_set: Lineup) -> Option<usize> {
        let mut ids = self.names.get(&to.name)?.iter().copied();
        // What is sent after others have gone elsewhere is not overtaken itself.
        ids.find(|id| {
            let flow = &self.flows[*id];
            flow.to.registration == to.registration
                && flow.instance_set == instance_set
                && !flow.overtaken
        })
    }

    fn begin(&mut self, to: &Destination, instance_set: Lineup) -> usize {
        let flow = Flow {
            to: to.clone(),
            instance_set,
            bytes: 0,
            batches: 0,
            held: 0,
            full: false,
            waiting_since: None,
            overtaken: false,
            progress: 0,
        };
        let id = self.flows.insert(flow);
        self.names.entry(to.name.clone()).or_default().push(id);
        id
    }

    fn end_if_idle(&mut self, id: usize) {
        let flow = &self.flows[id];
        if flow.batches + flow.held > 0 {
            return;
        }
        if let Some(ids) = self.names.get_mut(&flow.to.name) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.names.remove(&flow.to.name);
            }
        }
        self.flows.remove(id);
    }
}

/// The key under which the peer reported `to` as congested. A peer of cluster version 1 omits the registration.
fn congested_key(congested: &HashMap<Destination, u64>, to: &Destination) -> Option<Destination> {
    if congested.is_empty() {
        return None;
    }
    [to.clone(), to.without_registration()]
        .into_iter()
        .find(|key| congested.contains_key(key))
}

#[cfg(test)]
mod tests {
    use switchyard_registry::{DomainKey, NodeId};

    use super::*;

    #[test]
    fn congestion_reported_by_cluster_version_1_blocks_the_destination() {
        let to = Destination {
            name: Name::of_domain(DomainKey::prepared("bot.example")),
            registration: RegistrationId(7),
        };
        let mut flows = Flows::new(1000);
        for congested in [true, false] {
            flows.set_congested(&to.without_registration(), congested);
            assert_eq!(flows.is_open(&to), !congested);
            assert_eq!(flows.admit(&to, Lineup::default(), 10).is_none(), congested);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn contract_d2_r2_newer_stanzas_wait_for_flows_of_an_earlier_instance_set() {
        let to = Destination {
            name: Name::of_domain(DomainKey::prepared("bot.example")),
            registration: RegistrationId(1),
        };
        let names = [to.name.clone()];
        let several: Lineup = [1, 2]
            .map(|node| (NodeId(node), RegistrationId(1)))
            .into_iter()
            .collect();
        let mut flows = Flows::new(1000);
        let stays_as = |instance_set| move |_, sent_to| sent_to == instance_set;

        let alone = flows
            .admit(&to, Lineup::default(), 10)
            .expect("there is room");
        assert!(
            flows
                .unsettled(&names, stays_as(Lineup::default()))
                .is_empty()
        );
        assert_eq!(flows.unsettled(&names, stays_as(several)), [alone]);
        assert!(flows.should_wait_for(&[alone], Duration::from_secs(60)));
        assert!(!flows.should_wait_for(&[alone], Duration::ZERO));

        // Whoever has come goes again: nothing is waited for until another comes.
        let timeout = Duration::from_secs(3);
        tokio::time::advance(timeout).await;
        flows.unsettled(&names, stays_as(Lineup::default()));
        assert!(flows.should_wait_for(&[alone], timeout));

        // What follows is another flow, which may come back.
        flows.overtake(alone);
        let next = flows.admit(&to, several, 10).expect("there is room");
        assert!(flows.unsettled(&names, stays_as(several)).is_empty());
        assert!(flows.is_overtaken(alone) && !flows.is_overtaken(next));
        flows.release(alone, 10);
        flows.release(next, 10);
        assert!(flows.is_empty());
    }
}
