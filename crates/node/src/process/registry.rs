//! Opens the registry on the real system or in the simulator.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use switchyard_listener::system::{Simulator, simulator, spawn_blocking};
use switchyard_registry::{Config, OpenError, PeerServices, Registry, RegistryEnvironment};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Opens the registry in the background, so that a stalled disk does not block the caller.
pub(crate) fn open_registry(
    config: Config,
) -> JoinHandle<Result<(Registry, PeerServices), OpenError>> {
    match simulator().map(SimulatedEnvironment) {
        Some(environment) => tokio::spawn(Registry::open_in(config, Arc::new(environment))),
        None => spawn_blocking(|| Handle::current().block_on(Registry::open(config))),
    }
}

#[derive(Debug)]
struct SimulatedEnvironment(Arc<dyn Simulator>);

impl RegistryEnvironment for SimulatedEnvironment {
    fn random(&self) -> io::Result<u64> {
        Ok(self.0.random())
    }

    fn disk_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(poll_fn(|cx| self.0.poll_disk(cx)))
    }

    fn check_disk(&self) -> io::Result<()> {
        self.0.check_disk()
    }

    fn has_threads(&self) -> bool {
        false
    }
}
