//! The sending end of a link: what waits to be sent, what the peer has and has not written yet, and the connection.

mod driver;
mod flows;
mod held;
mod link;
mod link_state;
mod relay;
mod window;

pub(crate) use driver::LinkDriver;
pub(crate) use link::{Link, LinkCounters, LinkEvents, LinkStatus, Links, SendError};
#[cfg(test)]
pub(crate) use link_state::{LinkPhase, LinkState};
