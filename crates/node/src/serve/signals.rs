//! The Unix signals that stop or reload a process.

use std::convert::Infallible;

use anyhow::Context;
use rustix::process::Signal;

use super::readiness::ServiceManager;
use super::reload::Reloader;
use crate::process::SignalReceiver;

/// The installed signal handlers. A signal that arrives before it is awaited is not lost.
#[derive(Debug)]
pub(crate) struct Signals {
    pub(super) stop: StopSignals,
    pub(super) reload: ReloadSignal,
}

/// SIGTERM and SIGINT.
#[derive(Debug)]
pub(super) struct StopSignals {
    terminate: SignalReceiver,
    interrupt: SignalReceiver,
}

/// SIGHUP.
#[derive(Debug)]
pub(super) struct ReloadSignal(SignalReceiver);

impl Signals {
    /// Installs the handlers for the life of the process. By default SIGHUP would kill it, even
    /// when there is nothing to reload. Needs a Tokio runtime.
    ///
    /// # Errors
    ///
    /// When signal handlers cannot be installed.
    pub(crate) fn install() -> anyhow::Result<Self> {
        Ok(Self {
            stop: StopSignals {
                terminate: SignalReceiver::install(Signal::TERM)
                    .context("cannot handle SIGTERM")?,
                interrupt: SignalReceiver::install(Signal::INT).context("cannot handle SIGINT")?,
            },
            reload: ReloadSignal(
                SignalReceiver::install(Signal::HUP).context("cannot handle SIGHUP")?,
            ),
        })
    }

    /// Waits for SIGTERM or SIGINT. SIGHUP has no effect.
    pub(crate) async fn stop_requested(&mut self) {
        self.stop.wait().await;
    }

    /// Waits for SIGTERM, SIGINT or SIGHUP. For a process that has nothing to reload.
    pub(crate) async fn received(&mut self) {
        tokio::select! {
            _ = self.stop.wait() => {}
            _ = self.reload.0.recv() => {}
        }
    }
}

impl StopSignals {
    pub(super) async fn wait_and_log(&mut self) {
        let signal = self.wait().await;
        tracing::info!(event = "stopping", signal, "Stopping");
    }

    /// Waits for a stop signal, and returns its name.
    async fn wait(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

impl ReloadSignal {
    /// Reloads on each SIGHUP. Signals that arrive during a reload count as one. Between signals,
    /// applies changed certificates.
    pub(super) async fn drive(
        &mut self,
        reloader: &mut Reloader,
        manager: &ServiceManager,
    ) -> Infallible {
        loop {
            tokio::select! {
                _ = self.0.recv() => manager.reloading(reloader.reload()).await,
                changes = reloader.certificates_changed() => reloader.renew(changes).await,
            }
        }
    }
}
