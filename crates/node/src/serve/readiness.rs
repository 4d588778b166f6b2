//! Whether the node is ready for components, and the notifications that tell systemd.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use sd_notify::NotifyState;
use switchyard_listener::system::spawn_blocking;
use switchyard_registry::Registry;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::CancellationToken;

use crate::admin::http::{Readiness, ReadinessCheck};
use crate::process::notify_service_manager;

/// The node's readiness (contract A4): the one source for `/readyz`, gRPC health, metrics and
/// systemd.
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

    /// Marks the node as stopping. It never becomes ready again.
    pub(super) fn stop(&self) {
        self.stopping.cancel();
    }

    pub(super) fn readiness(&self) -> Readiness {
        let joined = self.registry.incarnation().borrow().is_some();
        let has_quorum = !*self.registry.quorum_lost().borrow();
        let stopping = self.stopping.is_cancelled();
        let drained = self.registry.is_drained();
        let mut conditions = vec![
            ReadinessCheck::check(
                "joined",
                joined,
                "the node has not joined, or its lease has expired",
            ),
            ReadinessCheck::check("quorum", has_quorum, "no majority of the voters answers"),
            ReadinessCheck::check("serving", !stopping, "the node is stopping"),
            ReadinessCheck::check("in service", !drained, "the node is drained"),
        ];
        let fault = self.registry.fitness().fault();
        conditions.extend(fault.map(|fault| ReadinessCheck::unmet(fault.condition, fault.reason)));
        Readiness::new(conditions)
    }

    /// Yields an item whenever [`Self::readiness`] may have changed.
    pub(super) fn changes(&self) -> impl Stream<Item = ()> + use<> {
        let incarnation = WatchStream::from_changes(self.registry.incarnation()).map(drop);
        let quorum = WatchStream::from_changes(self.registry.quorum_lost()).map(drop);
        let cluster = stream::select(incarnation, quorum);
        let drained = stream::select(
            self.registry.drain().changes(),
            self.registry.fitness().changes(),
        );
        let stopping = stream::once(self.stopping.clone().cancelled_owned());
        stream::select(cluster, stream::select(drained, stopping))
    }
}

/// How long `systemctl start` waits for readiness. The first node of three cannot be ready before
/// another runs, and must block neither the boot nor the operator who starts the others.
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// Reports the node's state to systemd (`Type=notify`). Does nothing without `NOTIFY_SOCKET`.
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

    /// Reports the end of startup, and keeps the status in step with `/readyz`.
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

    /// Reports the start and end of `reload`, which returns false if it kept the old configuration.
    pub(super) async fn reloading(&self, reload: impl Future<Output = bool>) {
        // `READY=1` ends a reload, but during startup it would end that too.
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

    /// Reports that the node is stopping. The reason stays in `systemctl status`.
    pub(super) fn stopping(outcome: &anyhow::Result<()>) {
        let status = match outcome {
            Ok(()) => "shutdown requested".to_owned(),
            // The error can contain text from a peer, and a newline would start another message.
            Err(error) => error.to_string().replace(char::is_control, " "),
        };
        notify(&[NotifyState::Stopping, NotifyState::Status(&status)]);
    }

    fn notify_status(&self) {
        let readiness = self.state.readiness();
        let mut status = match readiness.is_ready() {
            true => "ready".to_owned(),
            false => format!("not ready: {}", readiness.unmet_reasons()),
        };
        if self.reload_failed.load(Ordering::Relaxed) {
            status.push_str("; the last reload failed: see the log");
        }
        notify(&[NotifyState::Status(&status)]);
    }
}

/// Tells systemd that the calling task is alive, if the unit has `WatchdogSec`.
pub(crate) async fn send_keep_alives() -> Infallible {
    let Some(limit) = sd_notify::watchdog_enabled().filter(|it| !it.is_zero()) else {
        return std::future::pending().await;
    };
    loop {
        // It blocks while systemd does not read. A failure shows as systemd's timeout.
        let _best_effort =
            spawn_blocking(|| notify_service_manager(&[NotifyState::Watchdog])).await;
        sleep(limit / 3).await;
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = notify_service_manager(states) {
        tracing::warn!(
            event = "service_notify_failed",
            %error,
            "Cannot notify the service manager"
        );
    }
}
