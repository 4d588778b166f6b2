//! A connector without sockets and timers, for the lifecycle model in the node crate. It joins a
//! session and a [`Supervisor`] as `driver.rs` and `relay.rs` do.

use std::time::Duration;

use tokio::time::Instant;

use super::machine::{InstanceEnding, Supervisor, SupervisorAction};
use crate::connector::failure::StreamFailure;
use crate::connector::header::{ComponentHeader, NodeCapabilities};
use crate::connector::session::{AcceptedStream, ConnectorSession, DialReason};
use crate::timers::DRAIN_LIMIT;
use crate::xmpp::{Domain, StreamCondition};

/// A connector with a command, or the session of one component that runs by itself.
pub struct SteppedConnector {
    supervisor: Option<Supervisor>,
    session: Option<ConnectorSession>,
    header: ComponentHeader,
    timeout: Duration,
    token: Option<String>,
    is_attached: bool,
}

/// What the caller of [`SteppedConnector::poll`] must do.
#[derive(Debug)]
pub enum ConnectorStep {
    /// Start the command.
    Start,
    /// Send it SIGTERM.
    Terminate,
    /// Send it SIGKILL.
    Kill,
    /// Drop the session's connections. It has ended for this reason, if any.
    Ended(Option<String>),
    /// Release the instance of this token, and then call [`SteppedConnector::released`].
    Release(String),
    /// Drop the connector.
    Exit,
}

// === the process ===

impl SteppedConnector {
    /// A connector for `domain`, with `--timeout`.
    pub fn new(domain: &Domain, runs_command: bool, timeout: Duration, now: Instant) -> Self {
        let header = ComponentHeader::for_command(domain);
        Self {
            supervisor: runs_command.then(|| Supervisor::new(timeout, now)),
            session: (!runs_command).then(|| ConnectorSession::new(header.clone(), timeout, now)),
            header,
            timeout,
            token: None,
            is_attached: !runs_command,
        }
    }

    /// The next step. Call it after each event until it returns `None`, and at [`Self::deadline`].
    pub fn poll(&mut self, now: Instant) -> Option<ConnectorStep> {
        loop {
            if let Some(session) = &mut self.session {
                session.advance(now);
                if self.token.is_none() {
                    self.token = session.token().map(str::to_owned);
                }
                if let Some(supervisor) = &mut self.supervisor {
                    supervisor.observe(session.lease(), self.is_attached, now);
                }
                if !session.is_active() {
                    return self.end_session(now);
                }
            }
            let Some(supervisor) = &mut self.supervisor else {
                return self.session.is_none().then_some(ConnectorStep::Exit);
            };
            match (supervisor.poll(now)?, &mut self.session) {
                (SupervisorAction::Register, session) => {
                    let (header, timeout) = (self.header.clone(), self.timeout);
                    *session = Some(ConnectorSession::for_command(header, timeout, now));
                }
                (SupervisorAction::Drain, Some(session)) => session.drain(DRAIN_LIMIT, now),
                (SupervisorAction::End(_), Some(session)) => session.finish(now),
                (SupervisorAction::Drain | SupervisorAction::End(_), None) => {}
                (SupervisorAction::Abandon, _) => return self.end_session(now),
                (SupervisorAction::Start, _) => return Some(ConnectorStep::Start),
                (SupervisorAction::Terminate, _) => return Some(ConnectorStep::Terminate),
                (SupervisorAction::Kill, _) => return Some(ConnectorStep::Kill),
                (SupervisorAction::Exit, _) => return Some(ConnectorStep::Exit),
                (SupervisorAction::Release, _) => match self.token.clone() {
                    Some(token) => return Some(ConnectorStep::Release(token)),
                    None => self.released(now),
                },
            }
        }
    }

    fn end_session(&mut self, now: Instant) -> Option<ConnectorStep> {
        let session = self.session.take()?;
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.instance_ended(InstanceEnding::of(session.failure()), now);
        }
        self.is_attached = false;
        let reason = session.failure().map(ToString::to_string);
        Some(ConnectorStep::Ended(reason))
    }

    /// When to poll without an event.
    pub fn deadline(&self) -> Option<Instant> {
        let session = self.session.as_ref().and_then(ConnectorSession::deadline);
        let supervisor = self.supervisor.as_ref().and_then(Supervisor::deadline);
        session.into_iter().chain(supervisor).min()
    }

    /// The token of the instance, until that is released.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// When the watchdog kills the command.
    pub fn watchdog_deadline(&self) -> Option<Instant> {
        self.supervisor.as_ref()?.watchdog_deadline()
    }

    /// Whether the caller must keep resuming the instance, only to extend its lease.
    pub fn must_extend_lease(&self) -> bool {
        (self.supervisor.as_ref()).is_some_and(Supervisor::must_extend_lease)
    }

    /// A node has released the instance.
    pub fn released(&mut self, now: Instant) {
        self.token = None;
        self.supervisor.iter_mut().for_each(|it| it.released(now));
    }

    /// The machine was suspended for this long, which `now` omits.
    pub fn suspended(&mut self, duration: Duration) {
        (self.supervisor.iter_mut()).for_each(|it| it.suspended(duration));
        (self.session.iter_mut()).for_each(|it| it.suspended(duration));
    }

    /// SIGTERM.
    pub fn shut_down(&mut self, now: Instant) {
        match (&mut self.supervisor, &mut self.session) {
            (Some(supervisor), _) => supervisor.shut_down(now),
            (None, session) => session.iter_mut().for_each(|it| it.stop(now)),
        }
    }
}

// === the component ===

impl SteppedConnector {
    /// The command connects, unless it is connected. True if it is afterwards.
    pub fn attach(&mut self) -> bool {
        if let (Some(supervisor), Some(session)) = (&self.supervisor, &mut self.session)
            && supervisor.expects_connection()
            && session.awaits_component()
        {
            session.attach(&self.header);
            self.is_attached = true;
        }
        self.is_attached
    }

    /// Whether signals cannot reach the command.
    pub fn set_unkillable(&mut self, is_unkillable: bool) {
        (self.supervisor.iter_mut()).for_each(|it| it.set_unkillable(is_unkillable));
    }

    /// The command has exited, with all its children.
    pub fn command_gone(&mut self, now: Instant) {
        (self.supervisor.iter_mut()).for_each(|it| it.command_gone(now));
        if let Some(session) = self.session.as_mut().filter(|_| self.is_attached) {
            session.component_closed(now);
        }
        self.is_attached = false;
    }

    /// Input from the component.
    pub fn component_input(&mut self, bytes: &[u8], now: Instant) {
        if let Some(session) = self.session.as_mut().filter(|_| self.is_attached) {
            session.component_input(bytes, now);
        }
    }

    /// Takes the output for the component.
    pub fn take_for_component(&mut self, now: Instant) -> Option<Vec<u8>> {
        let session = self.session.as_mut()?;
        let bytes = Some(session.for_component()).filter(|it| !it.is_empty())?;
        let bytes = bytes.to_vec();
        session.wrote_to_component(bytes.len(), now);
        Some(bytes)
    }
}

// === the nodes ===

impl SteppedConnector {
    /// Present while the session needs a node. True if that is because its node is isolated.
    pub fn need(&self) -> Option<bool> {
        Some(self.session.as_ref()?.need()? == DialReason::Isolated)
    }

    /// False once the connection to the node can be closed.
    pub fn has_node(&self) -> bool {
        (self.session.as_ref()).is_some_and(ConnectorSession::has_node)
    }

    /// A handshake is about to be sent. Returns the token to resume with.
    pub fn begin_handshake(&mut self) -> Option<String> {
        self.session.as_mut()?.begin_handshake()
    }

    /// A node has accepted the handshake.
    pub fn accepted(&mut self, token: Option<String>, now: Instant) {
        let stream = AcceptedStream {
            framer: self.header.framer(),
            input: Vec::new(),
            token,
            capabilities: NodeCapabilities {
                has_resumption: true,
                ..NodeCapabilities::default()
            },
        };
        if let Some(session) = &mut self.session {
            session.accepted(stream, now);
        }
    }

    /// A node has refused the handshake.
    pub fn refused(&mut self, condition: StreamCondition, now: Instant) {
        let failure = StreamFailure::new(condition.into(), "the handshake was refused");
        if let Some(session) = self.session.as_mut().filter(|_| !failure.is_temporary()) {
            session.refused(failure, now);
        }
    }

    /// Input from the node, or `None` at the end of its connection.
    pub fn node_input(&mut self, bytes: Option<&[u8]>, now: Instant) {
        match (&mut self.session, bytes) {
            (Some(session), Some(bytes)) => session.node_input(bytes, now),
            (Some(session), None) => session.node_lost("closed".to_owned(), now),
            (None, _) => {}
        }
    }

    /// Takes the output for the node.
    pub fn take_for_node(&mut self) -> Option<Vec<u8>> {
        let session = self.session.as_mut()?;
        let bytes = Some(session.for_node()).filter(|it| !it.is_empty())?;
        let bytes = bytes.to_vec();
        session.wrote_to_node(bytes.len());
        Some(bytes)
    }
}
