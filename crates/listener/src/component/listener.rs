use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::connection::{Connection, Shared};
use super::registrar::Registrar;
use super::router::Router;
use crate::port::{Accepted, Gauge, Listener};

impl Listener {
    /// Serves components until `shutdown` is cancelled. Then it stops accepting, each connection
    /// unregisters, flushes and ends with `system-shutdown` (contract S12); returns when all have
    /// ended, which is bounded by `flush_timeout` and a few seconds. [`ListenerHandle::remove`](crate::ListenerHandle::remove)
    /// does the same, with `reset`.
    pub async fn serve<R: Registrar, Q: Router>(
        self,
        registrar: Arc<R>,
        router: Arc<Q>,
        shutdown: CancellationToken,
    ) {
        let door = self.open(&shutdown);
        let shared = Arc::new(Shared {
            port: Arc::clone(&door.port),
            registrar,
            router,
        });
        door.run(|accepted| receive(Arc::clone(&shared), Box::new(accepted)))
            .await;
    }
}

/// Serves a connection as soon as there is room for a component.
async fn receive<R: Registrar, Q: Router>(shared: Arc<Shared<R, Q>>, accepted: Box<Accepted>) {
    let Some(negotiating) = shared.port.let_in(&accepted).await else {
        return;
    };
    let peer = accepted.peer;
    let config = shared.port.config.current();
    let connection = match Connection::new(Arc::clone(&shared), config, peer) {
        Ok(connection) => connection,
        Err(error) => {
            tracing::error!(
                event = "random_source_failed",
                %error,
                "No random numbers from the system"
            );
            return;
        }
    };
    let id = connection.id();
    let source = tracing::field::Empty;
    let span = tracing::debug_span!("component", %peer, source, connection = %id);
    let _connections = Gauge::new(&shared.port.metrics.connections);
    let span = span.or_current();
    span.in_scope(|| tracing::debug!("Connection accepted"));
    connection.run(accepted, negotiating).instrument(span).await;
}
