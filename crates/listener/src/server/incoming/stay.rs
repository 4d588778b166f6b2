use std::sync::Arc;

use tokio::time::{Instant, sleep_until, timeout_at};

use crate::guard::Guest;
use crate::port::{Negotiating, Place, Port};
use crate::server::visit::Visit;
use crate::xmpp::{StreamCondition, StreamError};

/// Whether a server may stay: for a moment until it has proven a domain, and then for as long as it is welcome.
pub(super) struct Stay {
    guest: Arc<Guest>,
    /// When it has to have proven a domain. In TLS, which may follow, it has to do so anew.
    until: Instant,
    negotiating: Option<Negotiating>,
    /// What it has from then on.
    place: Option<Place>,
}

impl Stay {
    pub(super) const fn new(guest: Arc<Guest>, negotiating: Negotiating, until: Instant) -> Self {
        Self {
            guest,
            until,
            negotiating: Some(negotiating),
            place: None,
        }
    }

    /// Ready when it has to go, with the reason.
    pub(super) async fn is_over(&mut self, visit: &Visit, port: &Port) -> StreamError {
        let Self {
            guest,
            until,
            negotiating,
            place,
        } = self;
        let over = async {
            if let Err(error) = prove(until, visit, port).await {
                return error;
            }
            guest.join(&port.known);
            if place.is_none() {
                let until = Instant::now() + port.config.load().state_timeout;
                *place = timeout_at(until, port.places.take()).await.ok().flatten();
                *negotiating = None;
            }
            if place.is_none() {
                return too_many();
            }
            visit.is_unwelcome().await;
            let text = "Federation with this domain is no longer allowed";
            StreamError::new(StreamCondition::PolicyViolation, text)
        };
        tokio::select! {
            error = over => error,
            () = guest.sent_away() => too_many(),
        }
    }
}

/// Waits until a domain is proven. Who asks about keys, or waits for others, has more time.
async fn prove(until: &mut Instant, visit: &Visit, port: &Port) -> Result<(), StreamError> {
    loop {
        tokio::select! {
            biased;
            () = visit.any() => return Ok(()),
            () = sleep_until(*until) => {}
        }
        if !visit.is_busy() {
            let text = "Authentication timed out";
            return Err(StreamError::new(StreamCondition::ConnectionTimeout, text));
        }
        *until = Instant::now() + port.config.load().state_timeout;
    }
}

fn too_many() -> StreamError {
    StreamError::new(
        StreamCondition::ResourceConstraint,
        "The connection limit for servers is reached",
    )
}
