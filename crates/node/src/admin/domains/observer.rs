//! Finds the symptoms that only this node can see.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::system::{self, HashMap};
use switchyard_listener::{CommandProgress, PingStanding};
use switchyard_registry::{DomainKey, RegistrationId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::report::NodeReport;
use crate::admin::traffic::slow_reason;
use crate::admin::verdict::machine_at;
use crate::admin::verdict::proto::{
    CommandState, ConfiguredDomains, InstanceSymptoms, NodeSymptoms, Responsiveness, UplinkHealth,
    UplinkSymptom,
};
use crate::instances::{Changed, LocalInstance, survey_pause};
use crate::router::Switch;
use crate::telemetry::meters::{Endpoints, StreamPhase, StreamStatus};
use crate::uplink::UplinkManager;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval during a takeover, whose end should show promptly.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// How long users may wait before that is a symptom. All nodes then know within 20 seconds.
const MAX_WAIT: Duration = Duration::from_secs(15);
/// An instance keeps its symptoms for this long after its end, because tables may still list it.
const LINGER: Duration = Duration::from_secs(5);
/// A successor replaces the row of a closed uplink within this time.
const HANDOVER: Duration = Duration::from_secs(1);

/// Owns this node's report.
pub(super) struct Observer {
    switch: Switch,
    uplinks: Arc<UplinkManager>,
    report: watch::Sender<NodeReport>,
    memory: Mutex<Memory>,
}

/// What one look leaves for the next.
#[derive(Default)]
struct Memory {
    newest_resumable: u64,
    /// By registration id, each with the time at which its instance or its row was last seen.
    instances: BTreeMap<u64, (InstanceSymptoms, Instant)>,
    /// The instances that have open requests or joins, and about which pings show nothing.
    quiet: HashMap<RegistrationId, Quiet>,
}

/// The start of a time in which an instance has written nothing.
#[derive(Clone, Copy)]
struct Quiet {
    since: Instant,
    stanzas_in: u64,
    stanzas_out: u64,
}

impl Observer {
    pub(super) fn new(switch: Switch, uplinks: Arc<UplinkManager>) -> Self {
        Self {
            switch,
            uplinks,
            report: watch::Sender::new(NodeReport {
                // A peer may still have a version of this node's last process.
                version: (system::random() / 2).max(1),
                symptoms: Some(Arc::default()),
                ..NodeReport::default()
            }),
            memory: Mutex::default(),
        }
    }

    pub(super) fn configure(&self, configuration: ConfiguredDomains) {
        self.report.send_modify(|report| {
            report.configuration = Some(Arc::new(configuration));
            report.version += 1;
        });
    }

    pub(super) fn report(&self) -> NodeReport {
        self.report.borrow().clone()
    }

    /// Tells whether this node's configuration names a domain, also after a reload.
    pub(super) fn is_configured(&self) -> impl Fn(&str) -> bool + use<> {
        let reports = self.report.subscribe();
        move |domain| reports.borrow().configured(domain).is_some()
    }

    /// Waits until the report's version differs from `seen`.
    pub(super) async fn changed(&self, seen: u64) {
        let mut reports = self.report.subscribe();
        // Cannot fail: `self` holds the sender.
        drop(reports.wait_for(|report| report.version != seen).await);
    }

    /// Looks at all domains periodically. Those with an uplink or a connector also get a look when they
    /// change, and another soon after.
    pub(super) async fn run(&self) -> Infallible {
        let switch = self.switch.clone();
        let mut feed = self.switch.locals().by_domain.feed(move |name| {
            switch.uplinks.table.has_domain(name) || switch.locals().may_have_connector(name)
        });
        let mut all_due = Instant::now();
        // The domains that have just changed, or whose command is starting.
        let mut busy = None;
        loop {
            let soon = busy.as_ref().map(|_| Instant::now() + SHORT_INTERVAL);
            let changed = timeout_at(soon.unwrap_or(all_due).min(all_due), feed.next())
                .await
                .ok();
            let began = Instant::now();
            let scope = busy
                .into_iter()
                .chain(changed.clone())
                .reduce(Changed::union);
            let scope = scope.filter(|_| began < all_due).unwrap_or(Changed::All);
            let (starting, most) = self.look_at(&scope);
            if scope == Changed::All {
                all_due = began + INTERVAL;
            }
            let starting = (!starting.is_empty()).then_some(Changed::Only(starting));
            busy = changed.into_iter().chain(starting).reduce(Changed::union);
            // Limits this task to 5 % of a core, however many instances there are.
            let pause = survey_pause(most).max(began.elapsed() * 20);
            sleep(pause.clamp(MIN_PAUSE, INTERVAL)).await;
        }
    }

    /// Updates the report.
    pub(super) fn look(&self) {
        self.look_at(&Changed::All);
    }

    /// Updates the report about `scope`. Returns the names in it whose command is starting, and the
    /// most instances that one name has.
    fn look_at(&self, scope: &Changed) -> (BTreeSet<DomainKey>, usize) {
        // The lock also keeps an older result from replacing a newer one.
        let mut memory = self.memory.lock();
        let instances = self.instances(scope);
        let mut symptoms = self.instance_symptoms(&instances, &mut memory);
        self.add_uplink_symptoms(scope, &mut symptoms);
        self.add_domain_symptoms(&mut symptoms);
        let starting = instances.iter().filter_map(|instance| {
            let command = symptoms.instances.get(&instance.registration.0)?.command();
            (command == CommandState::Starting).then(|| instance.name.domain.clone())
        });
        let starting = starting.collect();
        self.report.send_if_modified(|report| {
            let has_changed = report.symptoms.as_deref() != Some(&symptoms);
            if has_changed {
                report.symptoms = Some(Arc::new(symptoms));
                report.version += 1;
            }
            has_changed
        });
        let names = instances.chunk_by(|one, other| one.name == other.name);
        (starting, names.map(<[_]>::len).max().unwrap_or(0))
    }

    /// The IP address of every instance, by registration id.
    pub(super) fn machines(&self) -> BTreeMap<u64, String> {
        let entry = |instance: Arc<LocalInstance>| (instance.registration.0, machine_of(&instance));
        self.instances(&Changed::All)
            .into_iter()
            .map(entry)
            .collect()
    }

    fn instances(&self, scope: &Changed) -> Vec<Arc<LocalInstance>> {
        let locals = self.switch.locals();
        let mut instances = match scope {
            Changed::All => locals.all(),
            Changed::Only(names) => names
                .iter()
                .flat_map(|name| locals.all_named(name))
                .collect(),
        };
        instances.retain(|instance| instance.name.domain.is_domain());
        instances
    }

    pub(super) fn command_state(&self, instance: &LocalInstance) -> CommandState {
        if !instance.runs_command {
            return CommandState::Connected;
        }
        let (outbox, meter) = (&instance.outbox, instance.outbox.meter());
        // A connector that gives up on its command replaces the report of the start by the failure.
        if outbox.explanation().is_some() && meter.unfitness().is_some() {
            return CommandState::Starting;
        }
        match meter.command_progress() {
            CommandProgress::Waiting => CommandState::Idle,
            _ if self.switch.dispatcher.cluster.awaits_command(instance) => CommandState::Starting,
            _ => CommandState::Connected,
        }
    }

    fn instance_symptoms(
        &self,
        instances: &[Arc<LocalInstance>],
        memory: &mut Memory,
    ) -> NodeSymptoms {
        let (slow, now) = (self.switch.meters().slow_connections(), Instant::now());
        let slow = slow.iter().map(|(meter, rate)| (Arc::as_ptr(meter), *rate));
        let slow: HashMap<_, _> = slow.collect();
        memory
            .quiet
            .retain(|id, _| self.switch.locals().by_registration(*id).is_some());
        let listed = LazyCell::new(|| self.listed_registrations());
        memory.instances.retain(|id, (_, seen)| {
            // A row stays for as long as the registry cannot be written.
            if now - *seen >= LINGER && listed.contains(id) {
                *seen = now;
            }
            now - *seen < LINGER
        });
        let rejoin = &self.switch.dispatcher.rejoin;
        for instance in instances {
            let (id, meter) = (instance.registration, instance.outbox.meter());
            if instance.token.is_some() {
                memory.newest_resumable = memory.newest_resumable.max(id.0);
            }
            let quiet = match (meter.ping_standing(), memory.quiet.remove(&id)) {
                (PingStanding::Unknown, earlier) => {
                    Quiet::of(instance, earlier, rejoin.owes_response(instance), now)
                }
                _ => None,
            };
            memory.quiet.extend(quiet.map(|quiet| (id, quiet)));
            let is_ignoring = |quiet: Quiet| {
                now - quiet.since >= MAX_WAIT && meter.stanzas_out() > quiet.stanzas_out
            };
            let responsiveness = match meter.ping_standing() {
                _ if meter.stall() >= MAX_WAIT => Responsiveness::Frozen,
                PingStanding::Overdue => Responsiveness::IgnoresPings,
                // Without ping replies, only TCP shows that messages do not arrive.
                PingStanding::Unknown if instance.outbox.is_silent() => {
                    Responsiveness::IgnoresRequests
                }
                _ if quiet.is_some_and(is_ignoring) => Responsiveness::IgnoresRequests,
                _ => Responsiveness::Normal,
            };
            let mut symptoms = InstanceSymptoms {
                machine: String::new(),
                command: self.command_state(instance).into(),
                responsiveness: responsiveness.into(),
                unfit: meter.unfitness(),
                slow: slow.get(&Arc::as_ptr(meter)).copied().map(slow_reason),
            };
            if symptoms != InstanceSymptoms::default() {
                symptoms.machine = machine_of(instance);
                memory.instances.insert(id.0, (symptoms, now));
            } else {
                memory.instances.remove(&id.0);
            }
        }
        let instances = memory.instances.iter();
        NodeSymptoms {
            instances: instances
                .map(|(id, (symptoms, _))| (*id, symptoms.clone()))
                .collect(),
            domains: BTreeMap::new(),
            newest_resumable: memory.newest_resumable,
        }
    }

    /// The ids of this node's rows in the table.
    fn listed_registrations(&self) -> BTreeSet<u64> {
        let registry = self.switch.registry();
        let rows = registry.routes().list().into_iter();
        let own = rows.filter(|row| row.node == registry.node_id());
        own.map(|row| row.id.0).collect()
    }

    /// The domains outside `scope` keep those of the last report.
    fn add_uplink_symptoms(&self, scope: &Changed, symptoms: &mut NodeSymptoms) {
        let last = self.report().symptoms.unwrap_or_default();
        for (domain, earlier) in &last.domains {
            if !earlier.uplinks.is_empty() && !scope.contains(domain) {
                symptoms.of(domain).uplinks.clone_from(&earlier.uplinks);
            }
        }
        for stream in self.uplinks.status_of(scope) {
            let failure = stream.failure.as_deref();
            let symptom = UplinkSymptom {
                is_acknowledged: stream.is_acknowledged,
                ..UplinkSymptom::new(stream.phase, stream.duration, stream.fault, failure)
            };
            if symptom.is_fault() || symptom.is_acknowledged || self.has_stale_row(&stream, &last) {
                let (domain, server) = stream.endpoints.names();
                symptoms.of(&domain).uplinks.insert(server, symptom);
            }
        }
    }

    /// Whether this node has closed the uplink of `stream` and is still listed as its holder, as with a
    /// failed disk. That is normal during a handover, unless the `last` report had a fault for it.
    fn has_stale_row(&self, stream: &StreamStatus, last: &NodeSymptoms) -> bool {
        let (StreamPhase::Standby, Endpoints::Uplink { own, server }) =
            (stream.phase, &stream.endpoints)
        else {
            return false;
        };
        let (uplinks, node) = (&self.switch.uplinks, self.switch.registry().node_id());
        let had_fault = (last.domains.get(own.as_str()))
            .and_then(|found| found.uplinks.get(server))
            .is_some_and(|symptom| symptom.health() != UplinkHealth::Open);
        let group = uplinks.table.group_of(own);
        let mut all = group.iter().flat_map(|group| &group.all);
        (had_fault || stream.duration > HANDOVER)
            && all.any(|uplink| uplink.server == *server && uplinks.holder_of(uplink) == Some(node))
    }

    fn add_domain_symptoms(&self, symptoms: &mut NodeSymptoms) {
        for report in self.switch.meters().unfit_connectors() {
            let connectors = &mut symptoms.of(report.domain.as_str()).connectors;
            connectors.push(InstanceSymptoms {
                machine: report.source.to_canonical().to_string(),
                unfit: report.problem,
                ..InstanceSymptoms::default()
            });
        }
        for queue in self.switch.queues() {
            if queue
                .oldest
                .is_some_and(|oldest| oldest.elapsed() >= MAX_WAIT)
            {
                symptoms.of(queue.domain.as_str()).has_delayed_stanzas = true;
            }
        }
    }
}

impl Quiet {
    fn of(
        instance: &LocalInstance,
        earlier: Option<Self>,
        owes_join: bool,
        now: Instant,
    ) -> Option<Self> {
        let counts = LazyCell::new(|| instance.outbox.meter().counts());
        let lasting = earlier.filter(|quiet| quiet.stanzas_in == counts.stanzas_in);
        let is_watched = owes_join || instance.state.lock().owes_responses(now);
        is_watched.then(|| Self {
            since: lasting.map_or(now, |quiet| quiet.since),
            stanzas_in: counts.stanzas_in,
            stanzas_out: lasting.map_or(counts.stanzas_out, |quiet| quiet.stanzas_out),
        })
    }
}

pub(super) fn machine_of(instance: &LocalInstance) -> String {
    let endpoint = instance.outbox.meter().endpoint();
    endpoint.map_or_else(String::new, |endpoint| machine_at(&endpoint.address))
}
