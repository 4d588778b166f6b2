//! Flow control for each destination within a link.

use std::time::Duration;

use slab::Slab;
use switchyard_listener::system::HashMap;
use switchyard_registry::{Name, RegistrationId};
use tokio::time::Instant;

use crate::peer::{Destination, InstanceSetHash};

/// Congestion notices beyond this many destinations are ignored. Their batches are sent and, at
/// worst, rejected.
const MAX_CONGESTED: usize = 64 * 1024;

/// The batches that a link has in flight to each destination, and the destinations that are paused.
///
/// Without its own limit, one slow destination would fill the whole window, and its outbox beyond
/// the hard limit, before its congestion notice arrived.
#[derive(Debug)]
pub(crate) struct Flows {
    /// Indexed by flow id, which each batch stores.
    flows: Slab<Flow>,
    /// Flow ids by name. Most names have one.
    names: HashMap<Name, Vec<usize>>,
    limit: usize,
    /// Destinations that the receiver has paused, each with a count of its progress since then.
    congested: HashMap<Destination, u64>,
    /// The names that have room again since [`Self::take_relieved`].
    relieved: Vec<Name>,
}

/// The batches in flight to one destination that were sent under the same instance set, which
/// determines the conversations that they belong to.
#[derive(Debug)]
struct Flow {
    to: Destination,
    instance_set: InstanceSetHash,
    /// Bytes that the peer has not taken yet.
    bytes: usize,
    batches: usize,
    /// Batches that the peer has taken but not written.
    held: usize,
    /// A batch was refused. Cleared when half of the limit is free again.
    full: bool,
    /// When newer stanzas began to wait for this flow.
    waiting_since: Option<Instant>,
    /// See [`crate::peer::LinkBatch::is_overtaken`].
    overtaken: bool,
    /// Increases whenever the component makes progress.
    progress: u64,
}

impl Flows {
    /// A flow refuses further batches once it has `limit` bytes in flight.
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            flows: Slab::new(),
            names: HashMap::default(),
            limit,
            congested: HashMap::default(),
            relieved: Vec::new(),
        }
    }

    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Whether [`Self::admit`] would accept a batch. If not, [`Self::take_relieved`] later
    /// lists its name.
    pub(crate) fn is_open(&mut self, to: &Destination) -> bool {
        let mut is_open = !self.congested.contains_key(to);
        for id in self.names.get(&to.name).into_iter().flatten() {
            let flow = &mut self.flows[*id];
            if flow.to.registration == to.registration && !flow.overtaken {
                flow.full |= flow.bytes >= self.limit;
                is_open &= !flow.full;
            }
        }
        is_open
    }

    /// The names whose blocked senders should try again.
    pub(crate) fn take_relieved(&mut self) -> Vec<Name> {
        std::mem::take(&mut self.relieved)
    }

    /// Counts a batch of `bytes` as in flight, if there is room. Returns its flow id.
    pub(crate) fn admit(
        &mut self,
        to: &Destination,
        instance_set: InstanceSetHash,
        bytes: usize,
    ) -> Option<usize> {
        if self.congested.contains_key(to) {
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

    /// Records that the peer has taken a batch.
    pub(crate) fn hold(&mut self, id: usize, bytes: usize) {
        self.flows[id].held += 1;
        self.release(id, bytes);
    }

    /// Removes a batch from the count of those not yet taken.
    pub(crate) fn release(&mut self, id: usize, bytes: usize) {
        let flow = &mut self.flows[id];
        flow.bytes = flow.bytes.saturating_sub(bytes);
        flow.batches = flow.batches.saturating_sub(1);
        if flow.full && flow.bytes <= self.limit / 2 {
            flow.full = false;
            self.relieved.push(flow.to.name.clone());
        }
        self.end_if_idle(id);
    }

    /// Records that `bytes` were removed from a batch in flight.
    pub(crate) fn shrink(&mut self, id: usize, bytes: usize) {
        let flow = &mut self.flows[id];
        flow.bytes = flow.bytes.saturating_sub(bytes);
    }

    /// Records that a batch which the peer had taken was written or returned.
    pub(crate) fn settle(&mut self, id: usize) {
        let flow = &mut self.flows[id];
        flow.held = flow.held.saturating_sub(1);
        self.advance(id);
        self.end_if_idle(id);
    }

    /// Records that the component has made progress on a batch.
    pub(crate) fn advance(&mut self, id: usize) {
        let flow = &mut self.flows[id];
        flow.progress += 1;
        if let Some(progress) = self.congested.get_mut(&flow.to) {
            *progress += 1;
        }
    }

    /// A counter that changes whenever the component makes progress.
    pub(crate) fn progress(&self, to: &Destination) -> u64 {
        if let Some(progress) = self.congested.get(to) {
            // Counted separately, because flows may end during congestion.
            return *progress;
        }
        let flows = self.names.get(&to.name).into_iter().flatten();
        let flows = flows.map(|id| &self.flows[*id]);
        let of_component = flows.filter(|flow| flow.to.registration == to.registration);
        of_component.map(|flow| flow.progress).sum()
    }

    /// Whether any batch for `names` is in flight.
    pub(crate) fn has_in_flight(&self, names: &[Name]) -> bool {
        names.iter().any(|name| self.names.contains_key(name))
    }

    /// The flows for `names` that may still return batches to be rerouted, except those for which
    /// `is_retained` is true.
    pub(crate) fn unsettled(
        &mut self,
        names: &[Name],
        is_retained: impl Fn(RegistrationId, InstanceSetHash) -> bool,
    ) -> Vec<usize> {
        let mut unsettled = Vec::new();
        for name in names {
            for id in self.names.get(name).into_iter().flatten() {
                let flow = &mut self.flows[*id];
                if is_retained(flow.to.registration, flow.instance_set) {
                    // The wait restarts if the instance set changes again.
                    flow.waiting_since = None;
                } else if flow.batches + flow.held > 0 && !flow.overtaken {
                    unsettled.push(*id);
                }
            }
        }
        unsettled
    }

    /// Whether newer stanzas must keep waiting for `flows`. They wait for at most `timeout`.
    pub(crate) fn should_wait_for(&mut self, flows: &[usize], timeout: Duration) -> bool {
        let mut is_over = |flow: &usize| {
            let since = self.flows[*flow].waiting_since;
            let since = *self.flows[*flow]
                .waiting_since
                .insert(since.unwrap_or_else(Instant::now));
            since.elapsed() >= timeout
        };
        // No short circuit, so that the timers of all flows start now.
        flows.iter().filter(|flow| is_over(flow)).count() == 0
    }

    /// Records that newer stanzas take another route from now on.
    pub(crate) fn overtake(&mut self, id: usize) {
        let flow = &mut self.flows[id];
        flow.overtaken = true;
        self.relieved.push(flow.to.name.clone());
    }

    pub(crate) fn is_overtaken(&self, id: usize) -> bool {
        self.flows[id].overtaken
    }

    /// Pauses or resumes a destination at the receiver's request.
    pub(crate) fn set_congested(&mut self, to: &Destination, congested: bool) {
        if !congested {
            let resumed = self.congested.remove_entry(to);
            self.relieved.extend(resumed.map(|(to, _)| to.name));
        } else if self.congested.len() < MAX_CONGESTED {
            self.congested.entry(to.clone()).or_default();
        }
    }

    /// Clears all congestion notices, which apply to one stream.
    pub(crate) fn clear_congestion(&mut self) {
        let resumed = std::mem::take(&mut self.congested).into_keys();
        self.relieved.extend(resumed.map(|to| to.name));
    }

    /// Whether nothing is in flight.
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    fn find(&self, to: &Destination, instance_set: InstanceSetHash) -> Option<usize> {
        let mut ids = self.names.get(&to.name)?.iter().copied();
        // A batch sent after a flow was overtaken starts a new flow.
        ids.find(|id| {
            let flow = &self.flows[*id];
            flow.to.registration == to.registration
                && flow.instance_set == instance_set
                && !flow.overtaken
        })
    }

    fn begin(&mut self, to: &Destination, instance_set: InstanceSetHash) -> usize {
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

#[cfg(test)]
mod tests {
    use switchyard_registry::{DomainKey, NodeId};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn contract_d2_r2_newer_stanzas_wait_for_flows_of_an_earlier_instance_set() {
        let to = Destination {
            name: Name::of_domain(DomainKey::prepared("bot.example")),
            registration: RegistrationId(1),
        };
        let names = [to.name.clone()];
        let several: InstanceSetHash = [1, 2]
            .map(|node| (NodeId(node), RegistrationId(1)))
            .into_iter()
            .collect();
        let mut flows = Flows::new(1000);
        let stays_as = |instance_set| move |_, sent_to| sent_to == instance_set;

        let alone = flows
            .admit(&to, InstanceSetHash::default(), 10)
            .expect("there is room");
        assert!(
            flows
                .unsettled(&names, stays_as(InstanceSetHash::default()))
                .is_empty()
        );
        assert_eq!(flows.unsettled(&names, stays_as(several)), [alone]);
        assert!(flows.should_wait_for(&[alone], Duration::from_secs(60)));
        assert!(!flows.should_wait_for(&[alone], Duration::ZERO));

        // The new instance leaves again, which resets the wait.
        let timeout = Duration::from_secs(3);
        tokio::time::advance(timeout).await;
        flows.unsettled(&names, stays_as(InstanceSetHash::default()));
        assert!(flows.should_wait_for(&[alone], timeout));

        // Later batches form a new flow, which is not overtaken.
        flows.overtake(alone);
        let next = flows.admit(&to, several, 10).expect("there is room");
        assert!(flows.unsettled(&names, stays_as(several)).is_empty());
        assert!(flows.is_overtaken(alone) && !flows.is_overtaken(next));
        flows.release(alone, 10);
        flows.release(next, 10);
        assert!(flows.is_empty());
    }
}
