//! Names of this node's components that another node has taken (contract S8).

use std::sync::Arc;

use switchyard_listener::CloseReason;
use switchyard_registry::{Loss, Name, RegistrationId};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;

use super::LocalInstance;
use crate::router::switch::Switch;

/// Closes the connections that lose their names to other nodes, until the registry ends. Also refreshes routes when
/// the lease ends or returns, because `standby` depends on it.
pub(crate) async fn follow(mut losses: UnboundedReceiver<Loss>, switch: Switch) {
    let mut incarnation = switch.incarnation.clone();
    loop {
        tokio::select! {
            loss = losses.recv() => match loss {
                Some(loss) => switch.lost(&loss),
                None => return,
            },
            Ok(()) = incarnation.changed() => switch.locals().changed(),
        }
    }
}

impl Switch {
    fn lost(&self, loss: &Loss) {
        let own = self.registry().node_id();
        // Kicks by this node are counted before they happen.
        if loss.by != Some(own) {
            let domains = loss.name.domains(self.hosts());
            self.damper.lock().note(&domains, Instant::now());
        }
        if loss.node == own
            && let Some(instance) = self.lose(&loss.name, loss.registration)
            // Nobody took the name, so the instance has resumed on another node.
            && instance.token.is_some()
            && loss.by.is_none()
        {
            self.dispatcher.fenced.insert(&instance.outbox);
        }
    }

    /// Ends the connection that held `name` by `registration`, if it still does: nothing is handed
    /// to it any more.
    pub(super) fn lose(
        &self,
        name: &Name,
        registration: RegistrationId,
    ) -> Option<Arc<LocalInstance>> {
        let holder = self.locals().release_registration(name, registration)?;
        self.metrics().names_lost.add(1);
        tracing::debug!(domain = %name.domain, "Another node has the name, closing its connection here");
        holder.outbox.close(CloseReason::Replaced);
        Some(holder)
    }
}
