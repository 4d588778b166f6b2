//! Finds a node that accepts a component.
//!
//! - `node`: a configured node, its addresses and its failures; `opening`: a connection up to the node's header
//! - `search`: opens connections to the nodes in order; `handshake`: registers or resumes on one of them
//!
//! Finds a node whenever a session needs one.
//!
//! What all sessions of a connector share.

mod attempt;
mod node;
mod search;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Once};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use self::attempt::{Joined, Opened, handshake};
use super::header::Header;
use super::session::{Need, Session};
use crate::guard::{Printable, Secret};
use crate::xmpp::Domain;

pub(super) use attempt::{AttemptError, release, reset};
pub(super) use node::Node;
pub use node::NodeAddress;
pub(super) use search::{Avoid, Search};

/// A node holds a handshake for up to four seconds during an election. The timeout doubles when it expires.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// Keeps a node that accepts and disconnects from causing a busy loop.
const MIN_CONNECTION_INTERVAL: Duration = Duration::from_millis(50);

type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;

pub(super) struct Dialler {
    common: Arc<Common>,
    domain: Domain,
    header: Arc<Header>,
    secret: Secret,
    state: State,
    /// Why the current search began.
    need: Need,
    last_node: Option<LastNode>,
    handshake_timeout: Duration,
}

/// Only one handshake runs at a time: a second would register another instance, or fence the first.
enum State {
    Idle,
    Searching(Task<(Search, Result<Opened, AttemptError>)>),
    Joining(Task<(Attempt, Result<Joined, AttemptError>)>),
}

struct Attempt {
    search: Search,
    node: Arc<Node>,
    address: SocketAddr,
    /// The component's previous session was ending its instance when this handshake began.
    had_predecessor: bool,
}

/// The node that has accepted the session last.
struct LastNode {
    node: Arc<Node>,
    description: String,
    address: SocketAddr,
    accepted_at: Instant,
}

impl Dialler {
    pub(super) fn new(domain: Domain, header: Header, secret: Secret, common: Arc<Common>) -> Self {
        Self {
            common,
            domain,
            header: Arc::new(header),
            secret,
            state: State::Idle,
            need: Need::Disconnected,
            last_node: None,
            handshake_timeout: HANDSHAKE_TIMEOUT,
        }
    }

    pub(super) fn last_node(&self) -> Option<(Arc<Node>, SocketAddr)> {
        let last = self.last_node.as_ref()?;
        Some((Arc::clone(&last.node), last.address))
    }

    /// Takes one step, and tells `session` about failures. Returns the stream once a node has accepted it.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut Session,
        now: Instant,
    ) -> Poll<Option<Joined>> {
        self.state = match (&mut self.state, session.need()) {
            (State::Idle, Some(need)) => {
                self.need = need;
                searching(self.start_search(need, session.cause(), now))
            }
            // That search skips the isolated node, which may be the first to return.
            (State::Searching(_), Some(need))
                if self.need == Need::Isolated && need != self.need =>
            {
                State::Idle
            }
            (State::Searching(task), Some(_)) => match ready!(task.as_mut().poll(cx)) {
                (search, Ok(opened)) => self.join(search, opened, session.begin_handshake()),
                (search, Err(error)) => failed(search, error, session, now),
            },
            (State::Joining(task), _) if session.is_active() => {
                match ready!(task.as_mut().poll(cx)) {
                    (attempt, Ok(joined)) => {
                        self.joined(attempt, &joined, session.has_command(), now);
                        return Poll::Ready(Some(joined));
                    }
                    (attempt, Err(error)) => {
                        let error = self.judge(&attempt, error);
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

    fn start_search(&self, need: Need, cause: &str, now: Instant) -> Search {
        let (nodes, header) = (Arc::clone(&self.common.nodes), Arc::clone(&self.header));
        let Some(last) = &self.last_node else {
            return Search::new(nodes, header, Avoid::Nothing, now);
        };
        let (avoid, reason) = match need {
            Need::Disconnected => (Avoid::TryLast(last.address), cause),
            Need::Silent => (Avoid::TryLast(last.address), "the node is silent"),
            Need::Isolated => (Avoid::Skip(last.address), "the node has no quorum"),
        };
        tracing::info!(
            event = "connector_resuming",
            domain = %self.domain, node = %last.description, reason = %Printable(reason),
            "Looking for another node"
        );
        let start_at = last.accepted_at + MIN_CONNECTION_INTERVAL;
        Search::new(nodes, header, avoid, start_at)
    }

    fn join(&self, search: Search, opened: Opened, token: Option<String>) -> State {
        let attempt = Attempt {
            search,
            node: Arc::clone(&opened.node),
            address: opened.address,
            had_predecessor: self.common.is_closing(&self.domain),
        };
        let handshake = handshake(opened, self.secret.clone(), token, self.handshake_timeout);
        State::Joining(Box::pin(async move { (attempt, handshake.await) }))
    }

    /// Decides whether a failed handshake ends the session, and logs it if not.
    fn judge(&mut self, attempt: &Attempt, error: AttemptError) -> AttemptError {
        match error {
            AttemptError::Refused(failure)
                if failure.is_conflict() && self.last_node.is_none() && attempt.had_predecessor =>
            {
                return AttemptError::Failed(failure.to_string());
            }
            AttemptError::TimedOut => {
                self.handshake_timeout = (self.handshake_timeout * 2).min(MAX_HANDSHAKE_TIMEOUT);
            }
            _ => {}
        }
        error.reported(&attempt.node, Some(attempt.address))
    }

    fn joined(&mut self, attempt: Attempt, joined: &Joined, has_command: bool, now: Instant) {
        attempt.search.finish();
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
            self.common.log_plain(&node);
        }
        self.last_node = Some(LastNode {
            node: attempt.node,
            description: node,
            address: attempt.address,
            accepted_at: now,
        });
        self.handshake_timeout = HANDSHAKE_TIMEOUT;
        self.state = State::Idle;
    }
}

fn failed(search: Search, error: AttemptError, session: &mut Session, now: Instant) -> State {
    match error {
        AttemptError::Refused(failure) => session.refused(failure, now),
        AttemptError::Failed(cause) => session.attempt_failed(cause),
        AttemptError::TimedOut => {}
    }
    searching(search)
}

fn searching(mut search: Search) -> State {
    State::Searching(Box::pin(async move {
        let outcome = search.next().await;
        (search, outcome)
    }))
}

pub(super) struct Common {
    pub(super) nodes: Arc<[Arc<Node>]>,
    pub(super) timeout: Duration,
    plain_log: Once,
    /// One entry for each [`Closing`].
    closing: Mutex<Vec<Domain>>,
}

/// Marks a session whose component has left while its instance may still hold the name.
pub(super) struct Closing {
    common: Arc<Common>,
    domain: Domain,
}

impl Common {
    pub(super) fn new(nodes: Vec<NodeAddress>, timeout: Duration) -> Self {
        Self {
            nodes: nodes.into_iter().map(Node::new).map(Arc::new).collect(),
            timeout,
            plain_log: Once::new(),
            closing: Mutex::default(),
        }
    }

    pub(super) fn mark_closing(self: &Arc<Self>, domain: &Domain) -> Closing {
        self.closing.lock().push(domain.clone());
        Closing {
            common: Arc::clone(self),
            domain: domain.clone(),
        }
    }

    pub(super) fn is_closing(&self, domain: &Domain) -> bool {
        self.closing.lock().contains(domain)
    }

    /// `node` has accepted a component without resumption.
    pub(super) fn log_plain(&self, node: &str) {
        self.plain_log.call_once(|| {
            tracing::warn!(
                event = "connector_plain_proxy",
                %node,
                "Working as a plain proxy: resumption needs cluster version 4"
            );
        });
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        let mut closing = self.common.closing.lock();
        if let Some(index) = closing.iter().position(|it| *it == self.domain) {
            closing.swap_remove(index);
        }
    }
}
