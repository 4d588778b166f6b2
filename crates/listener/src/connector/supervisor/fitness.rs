//! Records what the command's checks and runs say about its next takeover, and warns of listener
//! settings that make it no standby.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use rustix::process::Signal;

use crate::connector::failure::StreamFailure;
use crate::connector::session::CommandLease;
use crate::connector::status::{CommandStage, ConnectorStatus};
use crate::xmpp::Domain;

/// The only writer of the command's part of the [`ConnectorStatus`].
pub(super) struct Fitness {
    domain: Domain,
    status: ConnectorStatus,
    /// The last published stage, and whether the command was running.
    published: (CommandStage, bool),
    is_usable: bool,
    /// The current run has connected.
    has_connected: bool,
    has_warned_of_policy: bool,
    has_warned_of_conflict: bool,
}

impl Fitness {
    pub(super) fn new(domain: Domain, status: ConnectorStatus) -> Self {
        status.update_command(|_| {});
        Self {
            domain,
            status,
            published: (CommandStage::Unregistered, false),
            is_usable: true,
            has_connected: false,
            has_warned_of_policy: false,
            has_warned_of_conflict: false,
        }
    }

    pub(super) const fn is_usable(&self) -> bool {
        self.is_usable
    }

    /// True if either has changed.
    pub(super) fn observe(&mut self, stage: CommandStage, is_running: bool) -> bool {
        let has_changed =
            std::mem::replace(&mut self.published, (stage, is_running)) != self.published;
        if has_changed {
            self.status.update_command(|it| {
                (it.stage, it.is_running) = (stage, is_running);
                it.refusal.take_if(|_| stage != CommandStage::Unregistered);
            });
        }
        has_changed
    }

    /// Only `standby` grants limited leases, and nothing else keeps a second copy from starting.
    pub(super) fn observe_lease(&mut self, lease: Option<CommandLease>) {
        let Some(lease) = lease else { return };
        let is_unlimited = lease == CommandLease::Unlimited;
        if !std::mem::replace(&mut self.has_warned_of_policy, is_unlimited) && is_unlimited {
            tracing::warn!(
                event = "command_not_exclusive",
                domain = %self.domain,
                fix = "remove balance from the domain's [[component]] or listener on the nodes",
                "The nodes' settings let two copies of the command run at once: balance is not standby"
            );
        }
    }

    /// Takes the result of [`Program::check`](crate::Program::check).
    pub(super) fn checked(&mut self, result: Result<(), String>) {
        let (domain, was_usable) = (&self.domain, self.is_usable);
        self.is_usable = result.is_ok();
        let problem = result.as_ref().err();
        let problem = problem.map(|error| format!("cannot start the command: {error}"));
        let mut has_changed = false;
        self.status.update_command(|it| {
            has_changed = it.unusable != problem;
            it.unusable = problem;
            // That run may have failed for the reason that is now fixed.
            it.failed_run.take_if(|_| !was_usable);
        });
        match result {
            _ if !has_changed => {}
            Ok(()) => tracing::info!(event = "command_usable", %domain, "The command can start"),
            Err(error) => tracing::error!(
                event = "command_start_failed",
                %domain, %error,
                "Cannot start the command: not standing by until it can"
            ),
        }
    }

    /// `failure` is the node's reason, unless the connector has ended the instance.
    pub(super) fn instance_ended(&mut self, failure: Option<&StreamFailure>, was_registered: bool) {
        let refusal = failure.map(ToString::to_string);
        self.status.update_command(|it| it.refusal = refusal);
        let is_taken = !was_registered && failure.is_some_and(StreamFailure::is_conflict);
        if !std::mem::replace(&mut self.has_warned_of_conflict, is_taken) && is_taken {
            tracing::warn!(
                event = "command_not_standby",
                domain = %self.domain,
                fix = "declare the domain in a [[component]] table on the nodes",
                "Refused because the name is taken: this copy is no standby"
            );
        }
    }

    pub(super) fn started(&mut self) {
        self.has_connected = false;
        self.status.update_command(|it| it.starts += 1);
    }

    pub(super) fn connected(&mut self) {
        self.has_connected = true;
        self.status.update_command(|it| it.failed_run = None);
    }

    pub(super) fn start_failed(&mut self, error: &io::Error) {
        self.has_connected = false;
        self.failed(Some(format!("could not start ({error})")));
    }

    pub(super) fn timed_out(&self) {
        self.failed(Some("did not connect within --timeout".to_owned()));
    }

    /// The command has exited without being asked to.
    pub(super) fn exited(&self, status: ExitStatus) {
        // These come from outside, and say nothing about the next run.
        let external = [Signal::INT, Signal::KILL, Signal::TERM].map(|it| Some(it.as_raw()));
        let is_own = !external.contains(&status.signal());
        self.failed(is_own.then(|| format!("ended before it connected ({status})")));
    }

    fn failed(&self, how: Option<String>) {
        self.status.update_command(|it| {
            it.failures += 1;
            if let Some(how) = how.filter(|_| !self.has_connected) {
                it.failed_run = Some(format!(
                    "the last run of the command {how}: fix that, and restart the connector"
                ));
            }
        });
    }
}
