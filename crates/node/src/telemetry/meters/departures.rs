use std::collections::VecDeque;
use std::net::SocketAddr;

use tokio::time::Instant;

/// So many are remembered.
const MOST: usize = 256;

/// The components that have left this node last. A hung one is gone by the time that somebody looks for it.
#[derive(Debug, Default)]
pub(super) struct Departures(VecDeque<Departure>);

/// The end of a component's last connection.
#[derive(Debug, Clone)]
pub(crate) struct Departure {
    pub(crate) name: Box<str>,
    pub(crate) peer: SocketAddr,
    pub(crate) at: Instant,
    pub(crate) why: String,
}

impl Departures {
    pub(super) fn add(&mut self, departure: Departure) {
        self.0.retain(|earlier| earlier.name != departure.name);
        self.0.push_front(departure);
        self.0.truncate(MOST);
    }

    pub(super) fn list(&self) -> Vec<Departure> {
        self.0.iter().cloned().collect()
    }
}
