//! Decides whether a new connection gets its name, and which instance it continues (contract R3,
//! R5, S8, C2, C3).
//!
//! Each step looks at the table again, and asks for one missing fact or decides.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{
    Admission, Balance, Component, ConflictBehaviour, ConflictScope, Domain, RegisterError,
    RegisterRequest,
};
use switchyard_registry::internal::Presence;
use switchyard_registry::{
    Claim, ClusterVersion, ConnectionKey, DomainKey, InstanceId, InstanceRequest, Name,
    NewRegistration, Placement, Policy, Registration, RegistrationError, RegistrationId,
    Succession, TokenDigest,
};
use tokio::time::Instant;

use super::lease::{self, MIN_HOLD};
use super::{Action, Context, Ending, Entry, Lifecycle, Phase, Predecessor, Wait, millis};
use crate::instances::local_instance::LocalInstance;
use crate::instances::tag::Tag;

/// What an authenticated connection asks for.
pub(in crate::instances) struct Application {
    pub(in crate::instances) request: RegisterRequest,
    /// `None`: it continues no instance, and none continues it.
    pub(in crate::instances) source: Option<IpAddr>,
    pub(in crate::instances) intent: Intent,
    pub(in crate::instances) runs_command: bool,
    /// Present if the router does not admit the name.
    pub(in crate::instances) refusal: Option<Outcome>,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::instances) enum Intent {
    /// A new instance, which this token can resume.
    New(Option<TokenDigest>),
    Resume(TokenDigest),
    /// The removal of an instance and its lease, because its command has exited.
    Release(TokenDigest),
}

/// The result of probing the node of a listed connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::instances) enum NodeHealth {
    Alive,
    /// Its peer port refuses connections.
    Dead,
    Silent,
}

type Outcome = Result<Admission, RegisterError>;

/// An application, and what is known about it so far.
pub(super) struct Attempt {
    application: Application,
    /// Present from the time at which its row is proposed.
    pub(super) instance: Option<Arc<LocalInstance>>,
    /// It has asked for something, and waits for the result.
    is_waiting: bool,
    /// Whether a quorum has confirmed the table. `None` if it was not asked.
    has_quorum: Option<bool>,
    succession: Option<Succession>,
    /// The end of the backoff before a kick. The flag is set once the kick is counted.
    kick: Option<(Instant, bool)>,
    outcome: Option<Outcome>,
}

enum Step {
    Ask(Action),
    Wait(Wait),
    Decide(Outcome),
}

impl Application {
    pub(super) fn name(&self) -> Name {
        name_of(&self.request.component)
    }

    pub(super) fn hold(&self) -> Duration {
        match self.runs_command && self.request.balance == Balance::Standby {
            true => self.request.hold.max(MIN_HOLD),
            false => self.request.hold,
        }
    }

    /// How it treats instances on other nodes, according to its listener.
    fn claim(&self) -> Claim {
        let claim = match (self.request.scope, self.request.conflict) {
            (ConflictScope::Node, _) => Claim::Shared,
            (ConflictScope::Cluster, ConflictBehaviour::Disconnect) => Claim::Exclusive,
            (ConflictScope::Cluster, ConflictBehaviour::KickOld) => Claim::TakeOver,
        };
        match self.is_resuming() {
            true => claim.for_reregistration(),
            false => claim,
        }
    }

    fn placement(&self) -> Placement {
        Placement {
            policy: match self.request.balance {
                Balance::Local => Policy::Local,
                Balance::Sender => Policy::Sender,
                Balance::Recipient => Policy::Recipient,
                Balance::Standby => Policy::Standby,
            },
            shares_node: self.request.share,
            is_draining: false,
        }
    }

    const fn is_resuming(&self) -> bool {
        matches!(self.intent, Intent::Resume(_))
    }

    /// The connected instances of its name on other nodes.
    fn remote_rows(&self, cx: Context<'_>) -> impl Iterator<Item = Registration> {
        let rows = cx.table.rows(&self.name()).into_iter();
        let connected = rows.filter(|it| it.presence == Presence::Connected);
        connected
            .map(|it| it.registration)
            .filter(move |it| it.node != cx.table.node)
    }

    /// The refusal if its policy differs from that of the connected instances (contract B1).
    fn policy_conflict(&self, cx: Context<'_>) -> Option<RegisterError> {
        let (name, wanted) = (self.name(), self.placement().policy);
        let local = cx.locals.present(&name).into_iter().map(|it| it.placement);
        let mut placements = local.chain(self.remote_rows(cx).map(|it| it.placement));
        let other = placements.find(|it| it.policy != wanted)?.policy;
        Some(RegisterError::Conflict(format!(
            "the connected instances of {} use balance = {other}, but this listener has balance = {wanted}",
            name.domain
        )))
    }

    fn instance(&self, token: Option<TokenDigest>, cx: Context<'_>) -> Arc<LocalInstance> {
        let (request, id) = (&self.request, cx.locals.next_registration());
        let outbox = Arc::clone(&request.outbox);
        Arc::new(LocalInstance {
            placement: self.placement(),
            hold: self.hold(),
            token: token.map(Box::new),
            runs_command: self.runs_command,
            ..LocalInstance::new(self.name(), request.connection, id, outbox)
        })
    }

    fn conflict(&self, text: &str) -> RegisterError {
        RegisterError::Conflict(format!("{} {text}", self.request.component.domain))
    }
}

impl Attempt {
    pub(super) fn new(mut application: Application) -> Box<Self> {
        Box::new(Self {
            outcome: application.refusal.take(),
            application,
            instance: None,
            is_waiting: false,
            has_quorum: None,
            succession: None,
            kick: None,
        })
    }

    pub(super) const fn confirmed(&mut self, has_quorum: bool) {
        (self.has_quorum, self.is_waiting) = (Some(has_quorum), false);
    }

    pub(super) fn probed(&mut self, nodes: &[(ConnectionKey, NodeHealth)]) {
        let found = nodes.iter().find_map(|(key, health)| match health {
            NodeHealth::Alive => None,
            NodeHealth::Dead => Some(Succession::Replaces(*key)),
            NodeHealth::Silent => Some(Succession::HeirTo(*key)),
        });
        (self.succession, self.is_waiting) = (found.or(Some(Succession::Any)), false);
    }

    const fn confirm(&self) -> Step {
        Step::Ask(Action::Confirm(self.application.request.connection))
    }

    /// Refuses it, once the table cannot merely be out of date.
    fn refuse(&self, error: RegisterError) -> Step {
        match self.has_quorum {
            None => self.confirm(),
            Some(_) => Step::Decide(Err(error)),
        }
    }

    fn register(
        &mut self,
        instance: Arc<LocalInstance>,
        record: Option<InstanceRequest>,
        cx: Context<'_>,
    ) -> Step {
        let (request, id) = (&self.application.request, instance.registration);
        if record.is_some() {
            // Responses to an earlier connection can arrive before this node has applied the row.
            expect_tags(&instance, InstanceId((cx.table.node, id)), cx);
        }
        let new = NewRegistration {
            name: instance.name.clone(),
            id,
            hidden: request.component.hidden,
            internal: !request.outbox.is_federated(),
            hold_ms: millis(instance.hold),
            claim: self.application.claim(),
        };
        let action = Action::Register(request.connection, new, instance.placement, record);
        self.instance = Some(instance);
        Step::Ask(action)
    }
}

impl Lifecycle {
    pub(super) fn join(&mut self, entry: &mut Entry, cx: Context<'_>) -> Wait {
        let Phase::Joining(attempt) = &mut entry.phase else {
            return Wait::Event;
        };
        let outcome = match self.step(attempt, cx) {
            Step::Ask(action) => {
                attempt.is_waiting = true;
                self.actions.push(action);
                return Wait::Event;
            }
            Step::Wait(wait) => return wait,
            Step::Decide(outcome) => outcome,
        };
        let connection = attempt.application.request.connection;
        let is_resuming = attempt.application.is_resuming();
        let Some(instance) = attempt.instance.take() else {
            let is_final = !matches!(outcome, Err(RegisterError::Unavailable(_)));
            if let Some(lease) = entry.lease.as_mut().filter(|_| is_resuming && is_final) {
                if lease.extend(cx, &mut self.actions) {
                    attempt.outcome = Some(outcome);
                    return Wait::Event;
                }
                lease.end(false, cx.now, &mut self.actions);
            }
            self.actions.push(Action::Admit(connection, outcome));
            return Wait::Done;
        };
        let (name, id) = (&entry.name, instance.registration);
        entry.lease.take_if(|_| outcome != Ok(Admission::Resumable));
        if let Some(lease) = entry.lease.as_mut().filter(|_| is_resuming)
            && cx.table.may_run(name, id)
        {
            lease.inherit(cx.now);
        }
        self.actions.push(Action::Admit(connection, outcome));
        let heir_to = cx.table.own_row(name, id).and_then(|it| it.record?.heir_to);
        entry.phase = Phase::Connected {
            instance,
            is_draining: false,
            predecessor: heir_to.map(|_| Predecessor {
                probe_at: Some(cx.now),
                was_alive: false,
            }),
        };
        self.serve(entry, cx)
    }

    fn step(&mut self, attempt: &mut Attempt, cx: Context<'_>) -> Step {
        if let Some(outcome) = attempt.outcome.take() {
            return Step::Decide(outcome);
        }
        let application = &attempt.application;
        match application.intent {
            _ if attempt.is_waiting => Step::Wait(Wait::Event),
            Intent::Release(token) => self.release(attempt, &token, cx),
            _ if let Some(conflict) = application.policy_conflict(cx) => attempt.refuse(conflict),
            Intent::Resume(token) => self.resume(attempt, &token, cx),
            Intent::New(token) => self.start(attempt, token, cx),
        }
    }

    fn start(
        &mut self,
        attempt: &mut Attempt,
        token: Option<TokenDigest>,
        cx: Context<'_>,
    ) -> Step {
        let application = &attempt.application;
        let (name, claim) = (application.name(), application.claim());
        let is_local = application.placement().policy == Policy::Local;
        let source = application.source.filter(|_| token.is_some() || !is_local);
        if let Some(source) = source.filter(|_| !is_local && attempt.succession.is_none())
            && let rows = possible_predecessors(&name, source, cx)
            && !rows.is_empty()
        {
            return Step::Ask(Action::Probe(application.request.connection, rows));
        }
        let succession = *attempt.succession.get_or_insert(Succession::Any);
        let record = source.map(|source| InstanceRequest::new(source, token, succession));

        // A connection that will be refused must never have the name on this node, because local
        // stanzas would be routed to it and lost. The row of a dead node does not conflict with its
        // own successor.
        let has_remote_conflict = !matches!(succession, Succession::Replaces(_))
            && (application.remote_rows(cx)).any(|it| claim.is_exclusive() || it.exclusive);
        if has_remote_conflict && claim != Claim::TakeOver && attempt.has_quorum != Some(false) {
            return attempt.refuse(application.conflict(REMOTE_CONFLICT));
        }
        let rivals = cx.locals.rivals(&name, application.placement());
        if !rivals.is_empty() && application.request.conflict == ConflictBehaviour::Disconnect {
            // The error names the other registration if its form differs (contract R4).
            let other = rivals.iter().find(|it| it.name != name);
            let other = other.map_or_else(String::new, |it| format!(" as {}", it.name));
            let text = format!("is already connected to this node{other}");
            return Step::Decide(Err(application.conflict(&text)));
        }
        if (!rivals.is_empty() || has_remote_conflict && claim == Claim::TakeOver)
            && let Some(until) = self.delay_kick(attempt, &name, cx)
        {
            return Step::Wait(Wait::Table(Some(until)));
        }
        let instance = attempt.application.instance(token, cx);
        match rivals.is_empty() {
            true => cx.locals.insert(&instance),
            // The rivals keep the name until the cluster has agreed (contract R6).
            false => cx.locals.announce(&instance),
        }
        attempt.register(instance, record, cx)
    }

    /// Backs off if the name is in a kick loop, and then counts the kick. A connection that ends
    /// during the wait kicks nobody, and is not counted.
    fn delay_kick(
        &mut self,
        attempt: &mut Attempt,
        name: &Name,
        cx: Context<'_>,
    ) -> Option<Instant> {
        let domains = cx.locals.domains_of(name);
        let (until, is_counted) = attempt.kick.get_or_insert_with(|| {
            let timeout = attempt.application.request.deadline - cx.now;
            let damping = self.damper.next_kick(&domains, cx.now, timeout);
            self.damped_kicks += u64::from(!damping.delay.is_zero());
            if damping.should_log {
                tracing::warn!(
                    event = "kick_loop",
                    domain = %name.domain,
                    kicks = damping.kicks,
                    delay_ms = damping.delay.as_millis(),
                    "Connections kick each other, slowing them down"
                );
            }
            (cx.now + damping.delay, false)
        });
        if *until <= cx.now && !std::mem::replace(is_counted, true) {
            self.damper.record(&domains, cx.now);
        }
        (cx.now < *until).then_some(*until)
    }

    fn resume(&mut self, attempt: &mut Attempt, token: &TokenDigest, cx: Context<'_>) -> Step {
        let application = &attempt.application;
        let name = application.name();
        // Only a current table may refuse the token, because that ends the component's stream.
        if attempt.has_quorum == Some(false) {
            return Step::Decide(Err(unavailable(&RegistrationError::NoQuorum)));
        }
        let Some(previous) = cx.table.find_token(&name, token) else {
            return attempt.refuse(cannot_resume(&name));
        };
        // A connection on another node ends when that node reads the table.
        for connection in self.connections_of(&name, token, cx) {
            self.end(connection, Ending::Resumed, cx);
        }
        if !self.connections_of(&name, token, cx).is_empty() {
            return Step::Decide(Err(cannot_resume(&name)));
        }
        // A resumption never replaces another instance. Another node may still accept it.
        if !cx.locals.rivals(&name, application.placement()).is_empty() {
            let text = format!(
                "another instance of {} is connected to this node",
                name.domain
            );
            return Step::Decide(Err(RegisterError::Unavailable(text)));
        }
        let succession = Succession::Resumes(previous.key());
        let record =
            (application.source).map(|it| InstanceRequest::new(it, Some(*token), succession));
        let instance = application.instance(Some(*token), cx);
        cx.locals.insert(&instance);
        attempt.register(instance, record, cx)
    }

    fn release(&mut self, attempt: &Attempt, token: &TokenDigest, cx: Context<'_>) -> Step {
        let name = attempt.application.name();
        for connection in self.connections_of(&name, token, cx) {
            self.end(connection, Ending::Released, cx);
        }
        match attempt.has_quorum {
            None => return attempt.confirm(),
            Some(false) => return Step::Decide(Err(unavailable(&RegistrationError::NoQuorum))),
            Some(true) => {}
        }
        // The next registration must find neither row.
        let mut names = [name.clone(), lease::row_name(&name, cx)].into_iter();
        match names.find_map(|it| cx.table.find_token(&it, token)) {
            None => Step::Decide(Ok(Admission::Released)),
            Some(row) if row.presence != Presence::Connected => {
                let (connection, key) = (attempt.application.request.connection, row.key());
                Step::Ask(Action::Dismiss(connection, row.registration.name, key))
            }
            Some(row) if row.registration.node == cx.table.node => Step::Wait(Wait::Table(None)),
            Some(_) => {
                let text = "another node must release this instance";
                Step::Decide(Err(RegisterError::Unavailable(text.to_owned())))
            }
        }
    }

    /// Takes the table's decision on the row `id`.
    pub(super) fn settle(
        &mut self,
        attempt: &mut Attempt,
        id: RegistrationId,
        mut result: Result<(), RegistrationError>,
        cx: Context<'_>,
    ) {
        let Some(instance) = attempt.instance.take_if(|it| it.registration == id) else {
            return;
        };
        let (application, name) = (&attempt.application, &instance.name);
        let record = cx.table.own_row(name, id).and_then(|it| it.record);
        if application.is_resuming() && record.is_none() {
            result = result.and(Err(RegistrationError::Taken));
        }
        let is_kicking = result.is_ok() && !cx.locals.has(&instance);
        let rivals = is_kicking.then(|| cx.locals.present(name));
        let rivals = rivals.unwrap_or_default();
        // A later registration may have taken one domain of the name. The other domains then stay
        // with their current instances.
        if rivals.iter().any(|it| it.registration > id) {
            result = Err(RegistrationError::Superseded);
        }
        attempt.is_waiting = false;
        if let Err(error) = result {
            cx.locals.remove(&instance);
            self.actions
                .push(Action::Unregister(name.clone(), id, None));
            attempt.outcome = Some(Err(match error {
                RegistrationError::Taken
                    if let Some(conflict) = application.policy_conflict(cx) =>
                {
                    conflict
                }
                RegistrationError::Taken if application.is_resuming() => {
                    if attempt.has_quorum.is_none() {
                        attempt.is_waiting = true;
                        return self.actions.push(Action::Confirm(instance.connection));
                    }
                    cannot_resume(name)
                }
                RegistrationError::Taken if application.claim() != Claim::TakeOver => {
                    application.conflict(REMOTE_CONFLICT)
                }
                // With `Taken`, the takeover was committed and another one has displaced it.
                RegistrationError::Taken | RegistrationError::Superseded
                    if !application.is_resuming() =>
                {
                    replaced()
                }
                other => unavailable(&other),
            }));
            return;
        }
        if is_kicking {
            cx.locals.supersede(&instance, &rivals);
            for rival in rivals {
                self.end(rival.connection, Ending::Displaced, cx);
            }
        }
        if let Some(record) = record.filter(|it| it.resumptions > 0) {
            expect_tags(&instance, record.instance, cx);
            instance.state.lock().continued(cx.now);
            tracing::info!(
                event = "instance_resumed",
                domain = %name.domain,
                resumptions = record.resumptions,
                "Instance continues on a new connection"
            );
        }
        // A pending successor may be the same component as the older instance.
        if record.is_none_or(|it| it.heir_to.is_none()) && has_older_instance(name, id, cx) {
            instance.state.lock().overlaps(cx.now);
        }
        attempt.instance = Some(instance);
        attempt.outcome = Some(Ok(match record.and_then(|it| it.token) {
            Some(_) => Admission::Resumable,
            None => Admission::Plain,
        }));
    }
}

/// The connections on other nodes that a plain one from `source` may continue: the latest of each
/// node, oldest instance first.
fn possible_predecessors(name: &Name, source: IpAddr, cx: Context<'_>) -> Vec<Registration> {
    let open = cx.table.rows(name).into_iter().filter(|it| {
        it.presence == Presence::Connected && it.record.is_some_and(|it| it.is_open_to(source))
    });
    let mut rows: Vec<_> = open.map(|it| it.registration).collect();
    rows.retain(|it| it.name == *name && it.node != cx.table.node);
    rows.sort_by_key(|it| std::cmp::Reverse((it.node, it.id)));
    rows.dedup_by_key(|it| it.node);
    rows.sort_by_key(|it| it.rank.order);
    rows
}

/// Whether the table lists an instance that gets the untagged responses before `id` (contract B2).
fn has_older_instance(name: &Name, id: RegistrationId, cx: Context<'_>) -> bool {
    let own = cx.table.own_row(name, id);
    own.filter(|_| cx.table.version >= ClusterVersion::V3)
        .is_some_and(|own| {
            let mut all = cx.table.rows(name).into_iter();
            all.any(|it| it.registration.rank.order < own.registration.rank.order)
        })
}

fn expect_tags(instance: &LocalInstance, id: InstanceId, cx: Context<'_>) {
    let domains = cx.locals.domains_of(&instance.name).into_iter();
    let domains = domains.filter_map(|it| Domain::prepare(it.as_str()).ok());
    let tags = domains.map(|domain| Tag::new(&domain, id));
    instance.state.lock().expect_tags(tags);
}

pub(in crate::instances) fn name_of(component: &Component) -> Name {
    Name {
        domain: DomainKey::prepared(component.domain.clone()),
        is_subdomain: component.is_subdomain,
    }
}

const REMOTE_CONFLICT: &str = "is already connected to another node";

pub(super) fn replaced() -> RegisterError {
    RegisterError::Conflict("Replaced by new connection".to_owned())
}

fn cannot_resume(name: &Name) -> RegisterError {
    RegisterError::Conflict(format!(
        "this instance of {} cannot be resumed: it has ended, or another copy has its role",
        name.domain
    ))
}

fn unavailable(error: &RegistrationError) -> RegisterError {
    RegisterError::Unavailable(error.to_string())
}
