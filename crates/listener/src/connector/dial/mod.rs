//! Finds a node whenever a session needs one. [`NodeDialer`] runs a `search` over the configured
//! nodes, and one handshake at a time. `refusals` decides when to give up.

mod attempt;
mod first_node;
mod leases;
mod node;
mod refusals;
mod search;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Once};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use self::attempt::{AcceptedConnection, OpenedStream, handshake};
use super::failure::StreamFailure;
use super::header::ComponentHeader;
use super::secrets::PasswordFiles;
use super::session::{ConnectorSession, DialReason};
use super::status::ConnectorStatus;
use crate::guard::{Printable, Secret};
use crate::timers::{COMMIT_TIMEOUT, MAX_HANDSHAKE_TIMEOUT};
use crate::xmpp::Domain;

pub(super) use attempt::{AttemptError, TIMED_OUT, check, keep_lease, open, release, reset};
pub(super) use first_node::FirstNode;
pub(super) use leases::leases;
pub(super) use node::ConfiguredNode;
pub use node::NodeAddress;
pub(super) use search::{Avoid, NodeSearch};

/// Keeps a node that accepts and disconnects from causing a busy loop.
const MIN_CONNECTION_INTERVAL: Duration = Duration::from_millis(50);

type DialTask<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Connects one session to a node, and again whenever it needs another.
pub(super) struct NodeDialer {
    dial_context: Arc<DialContext>,
    domain: Domain,
    header: Arc<ComponentHeader>,
    /// The secret that the component has proved, or that a node has accepted last.
    secret: Secret,
    /// For a command, whose session follows a rotation of the password files.
    password_files: Option<Arc<PasswordFiles>>,
    /// The secret before `secret`, which some nodes may still have.
    former_secret: Option<Secret>,
    /// How often each node has refused each secret since the last connection.
    wrong_secrets: Vec<((SocketAddr, Secret), usize)>,
    state: State,
    /// Why the current search began.
    need: DialReason,
    last_node: Option<LastNode>,
    handshake_timeout: Duration,
}

/// Only one handshake runs at a time: a second would register another instance, or fence the first.
enum State {
    Idle,
    Searching(DialTask<(NodeSearch, Result<OpenedStream, AttemptError>)>),
    Joining(DialTask<(HandshakeAttempt, Result<AcceptedConnection, AttemptError>)>),
}

struct HandshakeAttempt {
    search: NodeSearch,
    node: Arc<ConfiguredNode>,
    address: SocketAddr,
    secret: Secret,
    /// The component's previous session was ending its instance when this handshake began.
    had_predecessor: bool,
}

/// The node that has accepted the session last.
struct LastNode {
    node: Arc<ConfiguredNode>,
    description: String,
    address: SocketAddr,
    accepted_at: Instant,
}

impl NodeDialer {
    pub(super) fn new(
        domain: Domain,
        header: ComponentHeader,
        (secret, password_files): (Secret, Option<Arc<PasswordFiles>>),
        dial_context: Arc<DialContext>,
    ) -> Self {
        Self {
            dial_context,
            domain,
            header: Arc::new(header),
            secret,
            password_files,
            former_secret: None,
            wrong_secrets: Vec::new(),
            state: State::Idle,
            need: DialReason::Disconnected,
            last_node: None,
            handshake_timeout: COMMIT_TIMEOUT,
        }
    }

    /// Continues the search that has preceded `session`.
    pub(super) fn continue_from(&mut self, first: FirstNode, session: &mut ConnectorSession) {
        self.state = match first.outcome {
            Ok(opened) => State::Searching(Box::pin(async { (first.search, Ok(opened)) })),
            Err(error) => {
                session.set_offline_since(first.began);
                failed(first.search, error, session, Instant::now())
            }
        };
    }

    pub(super) fn last_node(&self) -> Option<(Arc<ConfiguredNode>, SocketAddr)> {
        let last = self.last_node.as_ref()?;
        Some((Arc::clone(&last.node), last.address))
    }

    /// Takes one step, and reports failures to `session`. Returns the stream once a node has
    /// accepted it.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut ConnectorSession,
        now: Instant,
    ) -> Poll<Option<AcceptedConnection>> {
        self.state = match (&mut self.state, session.need()) {
            (State::Idle, Some(need)) => {
                self.need = need;
                let mut search = self.start_search(need, session.cause(), now);
                search.refusals.limit_grace(self.dial_context.timeout / 2);
                searching(search)
            }
            // That search skips the isolated node, which may be the first to return.
            (State::Searching(_), Some(need))
                if self.need == DialReason::Isolated && need != self.need =>
            {
                State::Idle
            }
            (State::Searching(task), Some(_)) => match ready!(task.as_mut().poll(cx)) {
                // A handshake could displace the cluster's uplink from that server.
                (mut search, Ok(opened))
                    if opened.capabilities.is_foreign && session.has_command() =>
                {
                    let error = search.reject(opened);
                    failed(search, error, session, now)
                }
                // This node has the same rule, which a second copy must not evade by coming here.
                (mut search, Ok(opened))
                    if !opened.capabilities.takes_duplicates
                        && let Some(failure) =
                            search.refusals.duplicate_elsewhere(opened.address).cloned() =>
                {
                    search.refusals.refused(opened.address, failure, now);
                    searching(search)
                }
                (search, Ok(opened)) => self.join(search, opened, session),
                (search, Err(error)) => failed(search, error, session, now),
            },
            (State::Joining(task), _) if session.is_active() => {
                match ready!(task.as_mut().poll(cx)) {
                    // A node with `accept_local` does this while it alone has no quorum.
                    (
                        HandshakeAttempt {
                            mut search,
                            node,
                            address,
                            ..
                        },
                        Ok(joined),
                    ) if session.has_command()
                        && joined.accepted.token.is_none()
                        && !search.refusals.has_sole_node() =>
                    {
                        reset(joined.transport);
                        let error = search.refused(&node, address, StreamFailure::no_token());
                        failed(search, error, session, now)
                    }
                    (attempt, Ok(joined)) => {
                        self.joined(attempt, &joined, session.has_command(), now);
                        return Poll::Ready(Some(joined));
                    }
                    (mut attempt, Err(error)) => {
                        let error = self.classify_error(&mut attempt, error);
                        failed(attempt.search, error, session, now)
                    }
                }
            }
            _ => {
                self.state = State::Idle;
                return Poll::Pending;
            }
        };
        Poll::Ready(None)
    }

    fn start_search(&self, need: DialReason, cause: &str, now: Instant) -> NodeSearch {
        let (nodes, header) = (
            Arc::clone(&self.dial_context.nodes),
            Arc::clone(&self.header),
        );
        let Some(last) = &self.last_node else {
            return NodeSearch::new(nodes, header, Avoid::Nothing, now);
        };
        let (avoid, reason) = match need {
            DialReason::Disconnected => (Avoid::TryLast(last.address), cause),
            DialReason::Silent => (Avoid::TryLast(last.address), "the node is silent"),
            DialReason::Isolated => (Avoid::Skip(last.address), "the node has no quorum"),
        };
        tracing::info!(
            event = "connector_resuming",
            domain = %self.domain, node = %last.description, reason = %Printable(reason),
            "Looking for another node"
        );
        let start_at = last.accepted_at + MIN_CONNECTION_INTERVAL;
        NodeSearch::new(nodes, header, avoid, start_at)
    }

    /// The secret that the node at `address` has refused least often, and how often. `None` without
    /// a command.
    fn next_secret(&self, address: SocketAddr) -> Option<(Secret, usize)> {
        let mut known = self.password_files.as_ref()?.secrets();
        // The other files are for other components, unless the command's secret has moved there.
        let earlier = [self.secret.clone()].into_iter();
        known.splice(1..1, earlier.chain(self.former_secret.clone()));
        let counted = known.into_iter().map(|secret| {
            let key = (address, secret);
            let found = self.wrong_secrets.iter().find(|(other, _)| *other == key);
            (key.1, found.map_or(0, |(_, count)| *count))
        });
        counted.min_by_key(|(_, count)| *count)
    }

    fn join(
        &self,
        search: NodeSearch,
        opened: OpenedStream,
        session: &mut ConnectorSession,
    ) -> State {
        let secret = self.next_secret(opened.address);
        let attempt = HandshakeAttempt {
            search,
            secret: secret.map_or_else(|| self.secret.clone(), |(secret, _)| secret),
            node: Arc::clone(&opened.node),
            address: opened.address,
            had_predecessor: self.dial_context.is_closing(&self.domain),
        };
        let handshake = handshake(
            opened,
            attempt.secret.clone(),
            (session.begin_handshake(), session.rooms().to_owned()),
            self.handshake_timeout,
        );
        State::Joining(Box::pin(async move { (attempt, handshake.await) }))
    }

    /// Decides whether a failed handshake ends the session, and logs it if not.
    fn classify_error(
        &mut self,
        attempt: &mut HandshakeAttempt,
        error: AttemptError,
    ) -> AttemptError {
        match error {
            AttemptError::Refused(failure)
                if failure.is_conflict() && self.last_node.is_none() && attempt.had_predecessor =>
            {
                return AttemptError::Failed(failure.to_string());
            }
            // Another attempt would kick the successor.
            AttemptError::Refused(ref failure) if failure.is_kick() => return error,
            // A rotation reaches the file and each node at different times.
            AttemptError::Refused(ref failure) if failure.is_wrong_secret() => {
                let key = (attempt.address, attempt.secret.clone());
                match self
                    .wrong_secrets
                    .iter_mut()
                    .find(|(other, _)| *other == key)
                {
                    Some((_, count)) => *count += 1,
                    None => self.wrong_secrets.push((key, 1)),
                }
                // A resumption tries each twice, because the node's own may have changed meanwhile.
                let attempts = 1 + usize::from(self.last_node.is_some());
                let next = self.next_secret(attempt.address);
                if next.is_some_and(|(_, count)| count < attempts) {
                    return AttemptError::Failed(failure.to_string());
                }
            }
            AttemptError::TimedOut => {
                self.handshake_timeout = (self.handshake_timeout * 2).min(MAX_HANDSHAKE_TIMEOUT);
            }
            _ => {}
        }
        attempt.search.failed(&attempt.node, attempt.address, error)
    }

    fn joined(
        &mut self,
        attempt: HandshakeAttempt,
        joined: &AcceptedConnection,
        has_command: bool,
        now: Instant,
    ) {
        let (domain, node) = (&self.domain, attempt.node.describe(Some(attempt.address)));
        match self.last_node {
            None if has_command => tracing::info!(
                event = "command_registered",
                %domain, %node,
                "Instance registered: the command starts when it is active"
            ),
            None => tracing::info!(
                event = "connector_connected",
                %domain, %node,
                "Component connected"
            ),
            Some(_) => tracing::info!(
                event = "connector_resumed",
                %domain, %node,
                "Component resumed"
            ),
        }
        if joined.accepted.token.is_none() && !has_command {
            let is_foreign = joined.accepted.capabilities.is_foreign;
            self.dial_context.log_plain(&node, is_foreign);
        }
        self.dial_context.status.lock().resumptions += u64::from(self.last_node.is_some());
        if let Some(files) = &self.password_files {
            files.accepted_for_command(&attempt.secret);
        }
        self.last_node = Some(LastNode {
            node: attempt.node,
            description: node,
            address: attempt.address,
            accepted_at: now,
        });
        if attempt.secret != self.secret {
            self.former_secret = Some(std::mem::replace(&mut self.secret, attempt.secret));
        }
        self.wrong_secrets.clear();
        self.handshake_timeout = COMMIT_TIMEOUT;
        self.state = State::Idle;
    }
}

fn failed(
    search: NodeSearch,
    error: AttemptError,
    session: &mut ConnectorSession,
    now: Instant,
) -> State {
    match error {
        AttemptError::Refused(failure) => session.refused(failure, now),
        AttemptError::Failed(cause) | AttemptError::Misconfigured(cause) => {
            session.attempt_failed(cause)
        }
        AttemptError::TimedOut => {}
    }
    searching(search)
}

fn searching(mut search: NodeSearch) -> State {
    State::Searching(Box::pin(async move {
        let outcome = search.next().await;
        (search, outcome)
    }))
}

/// State shared by all sessions of a connector.
pub(super) struct DialContext {
    pub(super) nodes: Arc<[Arc<ConfiguredNode>]>,
    pub(super) timeout: Duration,
    pub(super) status: ConnectorStatus,
    plain_log: Once,
    /// One entry for each [`ClosingGuard`].
    closing: Mutex<Vec<Domain>>,
}

/// Marks a session whose component has left while its instance may still hold the name.
pub(super) struct ClosingGuard {
    dial_context: Arc<DialContext>,
    domain: Domain,
}

impl DialContext {
    pub(super) fn new(nodes: Vec<NodeAddress>, timeout: Duration) -> Self {
        Self {
            nodes: nodes
                .into_iter()
                .map(ConfiguredNode::new)
                .map(Arc::new)
                .collect(),
            timeout,
            status: ConnectorStatus::default(),
            plain_log: Once::new(),
            closing: Mutex::default(),
        }
    }

    pub(super) fn mark_closing(self: &Arc<Self>, domain: &Domain) -> ClosingGuard {
        self.closing.lock().push(domain.clone());
        ClosingGuard {
            dial_context: Arc::clone(self),
            domain: domain.clone(),
        }
    }

    pub(super) fn is_closing(&self, domain: &Domain) -> bool {
        self.closing.lock().contains(domain)
    }

    /// `node` has accepted a component without resumption.
    fn log_plain(&self, node: &str, is_foreign: bool) {
        self.plain_log.call_once(|| match is_foreign {
            true => tracing::warn!(
                event = "connector_plain_proxy",
                %node,
                "Working as a plain proxy: this is not a Switchyard node"
            ),
            false => tracing::warn!(
                event = "connector_plain_proxy",
                %node,
                "Working as a plain proxy: the node has not enabled resumption"
            ),
        });
    }
}

impl Drop for ClosingGuard {
    fn drop(&mut self) {
        let mut closing = self.dial_context.closing.lock();
        if let Some(index) = closing.iter().position(|it| *it == self.domain) {
            closing.swap_remove(index);
        }
    }
}
