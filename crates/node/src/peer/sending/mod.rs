//! The sending end of a link: the send window, the link's state machine, and the task that keeps it
//! connected.

mod driver;
mod flows;
mod held;
mod link;
mod link_state;
mod relay;
mod window;

pub(crate) use driver::LinkDriver;
pub(crate) use link::{LinkCounters, LinkEvents, LinkStatus, Links, PeerLink, SendError};
#[cfg(test)]
pub(crate) use link_state::{LinkPhase, LinkState};
pub(crate) use relay::responds;
