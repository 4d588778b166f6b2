use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use sd_notify::NotifyState;
use switchyard_registry::Registry;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::CancellationToken;

use crate::admin::http::{Condition, Readiness};

/// Whether components may be sent to this node (contract A4), in one place for everybody who tells.
#[derive(Clone)]
pub(super) struct ServiceState {
    registry: Registry,
    stopping: CancellationToken,
}

impl ServiceState {
    pub(super) fn new(registry: Registry) -> Self {
        Self {
            registry,
            stopping: CancellationToken::new(),
        }
    }

    /// The node is not ready from here on.
    pub(super) fn stop(&self) {
        self.stopping.cancel();
    }

    /// As of now.
    pub(super) fn readiness(&self) -> Readiness {
        let joined = self.registry.incarnation().borrow().is_some();
        let has_quorum = !*self.registry.quorum_lost().borrow();
        let stopping = self.stopping.is_cancelled();
        let drained = self.registry.is_drained();
        Readiness::new(vec![
            Condition::check(
                "joined",
                joined,
                "the node has not joined, or its lease has expired",
            ),
            Condition::check("quorum", has_quorum, "no majority of the voters answers"),
            Condition::check("serving", !stopping, "the node is stopping"),
            Condition::check("in service", !drained, "the node is drained"),
        ])
    }

    /// An item each time that [`Self::readiness`] may have changed.
    pub(super) fn changes(&self) -> impl Stream<Item = ()> + use<> {
        let incarnation = WatchStream::from_changes(self.registry.incarnation()).map(drop);
        let quorum = WatchStream::from_changes(self.registry.quorum_lost()).map(drop);
        let cluster = stream::select(incarnation, quorum);
        let drained = self.registry.drain().changes();
        let stopping = stream::once(self.stopping.clone().cancelled_owned());
        stream::select(cluster, stream::select(drained, stopping))
    }
}

/// How long `systemctl start` waits for the node to be ready. The first node of three cannot be before the others
/// run, and must hold up neither its machine's boot nor the operator who is about to start them.
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// Tells systemd what the node does (`Type=notify`). Without `NOTIFY_SOCKET` nobody is told anything.
pub(super) struct ServiceManager {
    state: ServiceState,
    has_started: AtomicBool,
    reload_failed: AtomicBool,
}

impl ServiceManager {
    pub(super) const fn new(state: ServiceState) -> Self {
        Self {
            state,
            has_started: AtomicBool::new(false),
            reload_failed: AtomicBool::new(false),
        }
    }

    /// Says when the start is over, and keeps the status in step with `/readyz`.
    pub(super) async fn run(&self) -> Infallible {
        let mut changes = pin!(self.state.changes());
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.notify_status();
            let is_due = self.state.readiness().is_ready() || Instant::now() >= deadline;
            if is_due && !self.has_started.swap(true, Ordering::Relaxed) {
                notify(&[NotifyState::Ready]);
            }
            tokio::select! {
                Some(()) = changes.next() => {}
                () = sleep_until(deadline), if !is_due => {}
                else => return std::future::pending().await,
            }
        }
    }

    /// Says when `reload` begins and ends, which gives false if it has kept the old configuration.
    pub(super) async fn reloading(&self, reload: impl Future<Output = bool>) {
        // The word for the end of a reload would end the start as well.
        let has_started = self.has_started.load(Ordering::Relaxed);
        if has_started && let Ok(now) = NotifyState::monotonic_usec_now() {
            notify(&[NotifyState::Reloading, now]);
        }
        self.reload_failed.store(!reload.await, Ordering::Relaxed);
        self.notify_status();
        if has_started {
            notify(&[NotifyState::Ready]);
        }
    }

    /// Says that the node ends. The reason stays in `systemctl status`.
    pub(super) fn stopping(outcome: &anyhow::Result<()>) {
        let status = match outcome {
            Ok(()) => "shutdown requested".to_owned(),
            // A second line would be another message, and these may be the words of a peer.
            Err(error) => error.to_string().replace(char::is_control, " "),
        };
        notify(&[NotifyState::Stopping, NotifyState::Status(&status)]);
    }

    fn notify_status(&self) {
        let readiness = self.state.readiness();
        let mut status = match readiness.is_ready() {
            true => "ready".to_owned(),
            false => format!("not ready: {}", readiness.why_not()),
        };
        if self.reload_failed.load(Ordering::Relaxed) {
            status.push_str("; the last reload failed: see the log");
        }
        notify(&[NotifyState::Status(&status)]);
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(
            event = "service_notify_failed",
            %error,
            "Cannot notify the service manager"
        );
    }
}
