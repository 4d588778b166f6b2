//! What a connector knows about itself, for `/readyz`, `/metrics` and its reports to the nodes.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::meter::COMMAND_NOT_CONNECTED;

/// A handle to a connector's current [`ConnectorState`].
#[derive(Debug, Clone, Default)]
pub struct ConnectorStatus(Arc<Mutex<ConnectorState>>);

/// A connector's sessions, command and check results.
#[derive(Debug, Clone, Default)]
pub struct ConnectorState {
    /// Sessions that have a usable node.
    pub connected: u64,
    /// Sessions that have lost their node, and look for another.
    pub resuming: u64,
    /// Resumptions since the start.
    pub resumptions: u64,
    /// `None` without a command.
    pub command: Option<CommandStatus>,
    /// The result of the latest check of the nodes.
    pub checks: CheckResults,
}

/// The state of the command and its instance.
#[derive(Debug, Clone, Default)]
pub struct CommandStatus {
    /// How far the current attempt to run it has come.
    pub stage: CommandStage,
    /// Whether a process of the command may exist.
    pub is_running: bool,
    /// How often it was started.
    pub starts: u64,
    /// How often it has exited by itself, or has not connected in time.
    pub failures: u64,
    /// Why it cannot start now.
    pub(super) unusable: Option<String>,
    /// How its last run has ended, if that never connected.
    pub(super) failed_run: Option<String>,
    /// Why a node has refused or ended its last instance.
    pub(super) refusal: Option<String>,
}

/// The stages of one attempt to run the command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CommandStage {
    /// It has no instance, or one that is ending.
    #[default]
    Unregistered,
    /// Its instance waits for the role.
    Standby,
    /// It runs, and has no connection to the connector.
    Started,
    /// It runs and is connected.
    Connected,
}

/// What the checks of all nodes have found.
#[derive(Debug, Clone, Default)]
pub struct CheckResults {
    /// Each node, and whether it would accept a connection.
    pub nodes: Vec<(String, bool)>,
    /// The number of password files whose secret a node refuses.
    pub refused_secrets: u64,
    /// Why the first unavailable node is so.
    pub(super) unavailable: Option<String>,
    /// A node that responds, but cannot be used with these options.
    pub(super) listener: Option<String>,
    /// A node that accepts none of the secrets.
    pub(super) secret: Option<String>,
}

impl ConnectorStatus {
    /// The state at this moment.
    #[must_use]
    pub fn snapshot(&self) -> ConnectorState {
        self.lock().clone()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ConnectorState> {
        self.0.lock()
    }

    pub(super) fn update_command(&self, change: impl FnOnce(&mut CommandStatus)) {
        change(self.lock().command.get_or_insert_default());
    }
}

impl ConnectorState {
    /// Each condition for readiness, with the reason if it is not met.
    #[must_use]
    pub fn conditions(&self) -> Vec<(&'static str, Option<String>)> {
        let mut conditions = vec![
            ("node", self.node_problem()),
            ("listener", self.checks.listener.clone()),
            ("secret", self.checks.secret.clone()),
        ];
        conditions.extend(self.command.as_ref().map(|command| {
            let unconnected =
                (command.stage == CommandStage::Started).then(|| COMMAND_NOT_CONNECTED.to_owned());
            ("command", command.problem().cloned().or(unconnected))
        }));
        conditions
    }

    /// Why the command could not take over, or could not move to another node.
    pub(super) fn unfitness(&self) -> Option<String> {
        let (command, checks) = (self.command.as_ref()?, &self.checks);
        let problem = (command.problem().or(checks.listener.as_ref())).or(checks.secret.as_ref());
        match (command.stage, problem) {
            (CommandStage::Started, None) => Some(COMMAND_NOT_CONNECTED.to_owned()),
            (CommandStage::Started, Some(it)) => Some(format!("{COMMAND_NOT_CONNECTED}; {it}")),
            _ => problem.cloned(),
        }
    }

    /// The same, but only while there is no instance through which to report it.
    pub(super) fn unregistered_unfitness(&self) -> Option<String> {
        let command = self.command.as_ref()?;
        let problem = command.problem().cloned();
        problem.filter(|_| command.stage == CommandStage::Unregistered)
    }

    fn node_problem(&self) -> Option<String> {
        let checks = &self.checks;
        let is_available = self.connected > 0 || checks.nodes.iter().any(|it| it.1);
        match &self.command {
            _ if self.resuming > 0 => Some("looking for another node".to_owned()),
            _ if !is_available => Some(match &checks.unavailable {
                Some(cause) => format!("no node is available: {cause}"),
                None => "no node has accepted the connector".to_owned(),
            }),
            Some(command) if command.stage == CommandStage::Unregistered => {
                Some(match &command.refusal {
                    Some(cause) => format!("the instance is not registered: {cause}"),
                    None => "the instance is not registered".to_owned(),
                })
            }
            _ => None,
        }
    }
}

impl CommandStatus {
    fn problem(&self) -> Option<&String> {
        self.unusable.as_ref().or(self.failed_run.as_ref())
    }
}

/// Counts one session as connected or resuming, from its first node until it is dropped.
pub(super) struct SessionGauge {
    status: ConnectorStatus,
    is_connected: Option<bool>,
}

impl SessionGauge {
    pub(super) fn new(status: &ConnectorStatus) -> Self {
        Self {
            status: status.clone(),
            is_connected: None,
        }
    }

    pub(super) fn set(&mut self, is_connected: bool) {
        if self.is_connected.unwrap_or(false) != is_connected {
            self.replace(Some(is_connected));
        }
    }

    fn replace(&mut self, new: Option<bool>) {
        let old = std::mem::replace(&mut self.is_connected, new);
        let moved = |count: u64, of| count + u64::from(new == of) - u64::from(old == of);
        let mut state = self.status.lock();
        state.connected = moved(state.connected, Some(true));
        state.resuming = moved(state.resuming, Some(false));
    }
}

impl Drop for SessionGauge {
    fn drop(&mut self) {
        self.replace(None);
    }
}
