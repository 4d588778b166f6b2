//! A connection's request for a name, in the terms of the table.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{
    Balance, Component, ConflictBehaviour, ConflictScope, RegisterError, RegisterRequest,
};
use switchyard_registry::{Claim, DomainKey, Name, Placement, Registration, TokenDigest};

use super::action::{Context, Outcome};
use crate::config::{balance_of, policy_of};
use crate::instances::local_instance::LocalInstance;
use crate::timers::MIN_COMMAND_HOLD;

/// What an authenticated connection asks for.
pub(crate) struct Application {
    pub(crate) request: RegisterRequest,
    pub(crate) source: IpAddr,
    pub(crate) intent: Intent,
    pub(crate) runs_command: bool,
    /// Present if the router does not admit the name.
    pub(crate) refusal: Option<Outcome>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Intent {
    /// A new instance, which this token can resume.
    New(Option<TokenDigest>),
    Resume(TokenDigest),
    /// The removal of an instance and its lease, because its command has exited.
    Release(TokenDigest),
}

impl Application {
    pub(super) fn name(&self) -> Name {
        name_of(&self.request.component)
    }

    /// Commands run one at a time, unless the operator has written a policy (contract C7).
    pub(super) fn balance(&self) -> Balance {
        self.request.balance.unwrap_or(match self.runs_command {
            true => Balance::Standby,
            false => Balance::Local,
        })
    }

    /// Without a written policy, a command keeps the one under which it got its permit to run.
    pub(super) fn inherit_balance(&mut self, cx: Context<'_>) {
        if let Intent::Resume(token) = &self.intent
            && self.runs_command
            && self.request.balance.is_none()
            && let Some(previous) = cx.table.find_token(&self.name(), token)
        {
            self.request.balance = balance_of(previous.registration.placement.policy);
        }
    }

    pub(super) fn hold(&self) -> Duration {
        match self.runs_command && self.balance() == Balance::Standby {
            true => self.request.hold.max(MIN_COMMAND_HOLD),
            false => self.request.hold,
        }
    }

    /// How it treats instances on other nodes, according to its listener.
    pub(super) fn claim(&self) -> Claim {
        let claim = match (self.request.scope, self.request.conflict) {
            (ConflictScope::Node, _) => Claim::Shared,
            (ConflictScope::Cluster, ConflictBehaviour::KickOld) => Claim::TakeOver,
            (ConflictScope::Cluster, _) => Claim::Exclusive,
        };
        match self.is_resuming() {
            true => claim.for_reregistration(),
            false => claim,
        }
    }

    pub(super) fn placement(&self) -> Placement {
        Placement {
            policy: policy_of(self.balance()),
            shares_node: self.request.conflict == ConflictBehaviour::Share,
            is_draining: false,
        }
    }

    pub(super) const fn is_resuming(&self) -> bool {
        matches!(self.intent, Intent::Resume(_))
    }

    /// One connected instance of its name for each other node. The rest have the same policy and claim.
    pub(super) fn remote_rows(&self, cx: Context<'_>) -> impl Iterator<Item = Registration> {
        Vec::from_iter(cx.table.newest_elsewhere(&self.name(), |_| true)).into_iter()
    }

    /// The refusal if its policy differs from that of the connected instances (contract B1).
    pub(super) fn policy_conflict(&self, cx: Context<'_>) -> Option<RegisterError> {
        let (name, wanted) = (self.name(), self.placement().policy);
        let mut remote = self.remote_rows(cx).map(|it| it.placement.policy);
        let local = cx.locals.other_policy(&name, wanted);
        let other = local.or_else(|| remote.find(|it| *it != wanted))?;
        let origin = match (self.request.balance, self.runs_command) {
            (None, true) => " for commands, by default",
            _ => "",
        };
        Some(RegisterError::Conflict(format!(
            "the connected instances of {} use balance = {other}, but this listener has balance = {wanted}{origin}",
            name.domain
        )))
    }

    pub(super) fn instance(
        &self,
        token: Option<TokenDigest>,
        cx: Context<'_>,
    ) -> Arc<LocalInstance> {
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

    pub(super) fn conflict(&self, text: &str) -> RegisterError {
        RegisterError::Conflict(format!("{} {text}", self.request.component.domain))
    }
}

pub(crate) fn name_of(component: &Component) -> Name {
    Name {
        domain: DomainKey::prepared(component.domain.clone()),
        is_subdomain: component.is_subdomain,
    }
}
