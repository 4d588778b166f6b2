//! Decides whether a new connection gets its name, and which instance it continues (contract R3,
//! R5, S8, C2, C3).
//!
//! Each step looks at the table again, and asks for one missing fact or decides.

use std::net::IpAddr;
use std::sync::Arc;

use switchyard_listener::{Admission, ConflictBehaviour, Domain, RegisterError};
use switchyard_registry::{
    Claim, ConnectionKey, InstanceId, InstanceRequest, Name, NewRegistration, Policy, Presence,
    Registration, RegistrationError, RegistrationId, Succession, TokenDigest,
};
use tokio::time::Instant;

use super::action::{Action, Context, NodeHealth, Outcome, Wait, millis};
use super::application::{Application, Intent};
use super::kick_damper::KickDamper;
use super::lease;
use crate::instances::local_instance::LocalInstance;
use crate::instances::tag::Tag;
use crate::timers::RIVAL_GRACE;

/// An application, and what is known about it so far.
pub(super) struct Attempt {
    pub(super) application: Application,
    /// Present from the time at which its row is proposed.
    pub(super) instance: Option<Arc<LocalInstance>>,
    /// It has asked for something, and waits for the result.
    pub(super) is_waiting: bool,
    /// Whether a quorum has confirmed the table. `None` if it was not asked.
    has_quorum: Option<bool>,
    succession: Option<Succession>,
    /// The end of the backoff before a kick. The flag is set once the kick is counted.
    kick: Option<(Instant, bool)>,
    /// Until when it waits for the end of a connection that has its name.
    rival_deadline: Option<Instant>,
    pub(super) outcome: Option<Outcome>,
}

pub(super) enum Step {
    Ask(Action),
    Wait(Wait),
    Decide(Outcome),
    /// End the connections that have its token, and step again.
    Evict,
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
            rival_deadline: None,
        })
    }

    pub(super) const fn confirmed(&mut self, has_quorum: bool) {
        (self.has_quorum, self.is_waiting) = (Some(has_quorum), false);
    }

    pub(super) fn probed(&mut self, nodes: &[(ConnectionKey, NodeHealth)]) {
        let found = nodes.iter().find_map(|(key, health)| match health {
            NodeHealth::Alive => None,
            NodeHealth::Dead => Some(Succession::Replaces(*key)),
            NodeHealth::Unavailable => Some(Succession::HeirTo(*key)),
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

    /// Refuses it, unless the connection that has its name ends soon. That can be the same
    /// component's last connection, whose close is yet to be read or committed.
    fn refuse_after_grace(&mut self, text: &str, now: Instant) -> Step {
        let deadline = *self.rival_deadline.get_or_insert(now + RIVAL_GRACE);
        match now < deadline {
            true => Step::Wait(Wait::Table(Some(deadline))),
            false => Step::Decide(Err(self.application.conflict(text))),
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

    /// `has_ended`: the instance with its token has ended here, although the table lists it.
    pub(super) fn step(
        &mut self,
        has_ended: bool,
        damper: &mut KickDamper,
        cx: Context<'_>,
    ) -> Step {
        if let Some(outcome) = self.outcome.take() {
            return Step::Decide(outcome);
        }
        self.application.inherit_balance(cx);
        match self.application.intent {
            _ if self.is_waiting => Step::Wait(Wait::Event),
            Intent::Release(token) => self.release(&token, has_ended, cx),
            _ if let Some(conflict) = self.application.policy_conflict(cx) => self.refuse(conflict),
            Intent::Resume(token) => self.resume(&token, has_ended, cx),
            Intent::New(token) => self.start(damper, token, cx),
        }
    }

    fn start(
        &mut self,
        damper: &mut KickDamper,
        token: Option<TokenDigest>,
        cx: Context<'_>,
    ) -> Step {
        let application = &self.application;
        let (name, claim) = (application.name(), application.claim());
        let is_local = application.placement().policy == Policy::Local;
        let source = Some(application.source).filter(|_| token.is_some() || !is_local);
        if let Some(source) = source.filter(|_| !is_local && self.succession.is_none())
            && let rows = possible_predecessors(&name, source, cx)
            && !rows.is_empty()
        {
            return Step::Ask(Action::Probe(application.request.connection, rows));
        }
        let succession = *self.succession.get_or_insert(Succession::Any);
        let record = source.map(|source| InstanceRequest::new(source, token, succession));

        // A connection that will be refused must never have the name on this node, because local
        // stanzas would be routed to it and lost. The row of a dead node does not conflict with its
        // own successor.
        let has_remote_conflict = !matches!(succession, Succession::Replaces(_))
            && (application.remote_rows(cx)).any(|it| claim.is_exclusive() || it.exclusive);
        if has_remote_conflict && claim != Claim::TakeOver && self.has_quorum != Some(false) {
            return match self.has_quorum {
                None => self.confirm(),
                Some(_) => self.refuse_after_grace(REMOTE_CONFLICT, cx.now),
            };
        }
        let rivals = cx.locals.rivals(&name, application.placement());
        if !rivals.is_empty() && application.request.conflict != ConflictBehaviour::KickOld {
            // The error names the other registration if its form differs (contract R4).
            let other = rivals.iter().find(|it| it.name != name);
            let other = other.map_or_else(String::new, |it| format!(" as {}", it.name));
            let text = format!(
                "is already connected to this node{other}: for several copies, set \
                 conflict_behaviour = \"share\", which is the default in a [[component]]"
            );
            return self.refuse_after_grace(&text, cx.now);
        }
        if (!rivals.is_empty() || has_remote_conflict && claim == Claim::TakeOver)
            && let Some(until) = self.delay_kick(damper, &name, cx)
        {
            return Step::Wait(Wait::Table(Some(until)));
        }
        let instance = self.application.instance(token, cx);
        match rivals.is_empty() {
            true => cx.locals.insert(&instance),
            // The rivals keep the name until the cluster has agreed (contract R6).
            false => cx.locals.announce(&instance),
        }
        self.register(instance, record, cx)
    }

    /// Backs off if the name is in a kick loop, and then counts the kick. A connection that ends
    /// during the wait kicks nobody, and is not counted.
    fn delay_kick(
        &mut self,
        damper: &mut KickDamper,
        name: &Name,
        cx: Context<'_>,
    ) -> Option<Instant> {
        let domains = cx.locals.domains_of(name);
        let (until, is_counted) = self.kick.get_or_insert_with(|| {
            let timeout = self.application.request.deadline - cx.now;
            let damping = damper.next_kick(&domains, cx.now, timeout);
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
            damper.record(&domains, cx.now);
        }
        (cx.now < *until).then_some(*until)
    }

    fn resume(&mut self, token: &TokenDigest, has_ended: bool, cx: Context<'_>) -> Step {
        let application = &self.application;
        let name = application.name();
        // Only a current table may refuse the token, because that ends the component's stream.
        if self.has_quorum == Some(false) {
            return Step::Decide(Err(unavailable(&RegistrationError::NoQuorum)));
        }
        let Some(previous) = cx.table.find_token(&name, token) else {
            return self.refuse(cannot_resume(&name));
        };
        // A connection on another node ends when that node reads the table.
        if is_connected(&name, token, cx) {
            return Step::Evict;
        }
        if has_ended {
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
        let record = Some(InstanceRequest::new(
            application.source,
            Some(*token),
            succession,
        ));
        let instance = application.instance(Some(*token), cx);
        cx.locals.insert(&instance);
        self.register(instance, record, cx)
    }

    fn release(&self, token: &TokenDigest, has_ended: bool, cx: Context<'_>) -> Step {
        let name = self.application.name();
        match self.has_quorum {
            _ if has_ended || is_connected(&name, token, cx) => return Step::Evict,
            None => return self.confirm(),
            Some(false) => return Step::Decide(Err(unavailable(&RegistrationError::NoQuorum))),
            Some(true) => {}
        }
        // The next registration must find neither row.
        let mut names = [name.clone(), lease::row_name(&name, cx)].into_iter();
        match names.find_map(|it| cx.table.find_token(&it, token)) {
            None => Step::Decide(Ok(Admission::Released)),
            Some(row) if row.presence != Presence::Connected => {
                let (connection, key) = (self.application.request.connection, row.key());
                Step::Ask(Action::Dismiss(connection, row.registration.name, key))
            }
            Some(row) if row.registration.node == cx.table.node => Step::Wait(Wait::Table(None)),
            Some(_) => {
                let text = "another node must release this instance";
                Step::Decide(Err(RegisterError::Unavailable(text.to_owned())))
            }
        }
    }

    /// Takes the table's decision on the row `id`. Returns the instances that it has replaced.
    pub(super) fn settle(
        &mut self,
        id: RegistrationId,
        mut result: Result<(), RegistrationError>,
        cx: Context<'_>,
        actions: &mut Vec<Action>,
    ) -> Vec<Arc<LocalInstance>> {
        let Some(instance) = self.instance.take_if(|it| it.registration == id) else {
            return Vec::new();
        };
        let (application, name) = (&self.application, &instance.name);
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
        self.is_waiting = false;
        if let Err(error) = result {
            cx.locals.remove(&instance);
            actions.push(Action::Unregister(name.clone(), id, None));
            self.outcome = Some(Err(match error {
                RegistrationError::Taken
                    if let Some(conflict) = application.policy_conflict(cx) =>
                {
                    conflict
                }
                RegistrationError::Taken if application.is_resuming() => {
                    if self.has_quorum.is_none() {
                        self.is_waiting = true;
                        actions.push(Action::Confirm(instance.connection));
                        return Vec::new();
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
            return Vec::new();
        }
        if is_kicking {
            cx.locals.supersede(&instance, &rivals);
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
        self.instance = Some(instance);
        self.outcome = Some(Ok(match record.and_then(|it| it.token) {
            Some(_) => Admission::Resumable,
            None => Admission::Plain,
        }));
        rivals
    }
}

fn is_connected(name: &Name, token: &TokenDigest, cx: Context<'_>) -> bool {
    let mut present = cx.locals.present(name).into_iter();
    present.any(|it| it.token.as_deref() == Some(token))
}

/// The connections on other nodes that a plain one from `source` may continue: the latest of each
/// node, oldest instance first.
fn possible_predecessors(name: &Name, source: IpAddr, cx: Context<'_>) -> Vec<Registration> {
    let open = (cx.table).newest_elsewhere(name, |it| it.is_some_and(|it| it.is_open_to(source)));
    let mut rows: Vec<_> = open.filter(|it| it.name == *name).collect();
    rows.reverse();
    rows.sort_by_key(|it| it.rank.order);
    rows
}

/// Whether the table lists an instance that gets the untagged responses before `id` (contract B2).
fn has_older_instance(name: &Name, id: RegistrationId, cx: Context<'_>) -> bool {
    let own = cx.table.own_row(name, id);
    own.is_some_and(|own| {
        let mut all = cx.table.iter_rows(name);
        all.any(|it| it.registration.rank.order < own.registration.rank.order)
    })
}

fn expect_tags(instance: &LocalInstance, id: InstanceId, cx: Context<'_>) {
    let domains = cx.locals.domains_of(&instance.name).into_iter();
    let domains = domains.filter_map(|it| Domain::prepare(it.as_str()).ok());
    let tags = domains.map(|domain| Tag::new(&domain, id));
    instance.state.lock().expect_tags(tags);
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
