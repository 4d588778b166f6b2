//! The sending end of a link: what waits to be sent, what the peer has and has not written yet, and the connection.

mod detour_dialer;
mod direct;
mod driver;
mod flows;
mod held;
mod link;
mod link_error;
mod link_state;
mod one_task;
mod outgoing;
mod window;

pub(crate) use driver::Driver;
pub(crate) use link::Links;
pub(crate) use link::{Link, LinkEvents, LinkStatus, SendError};
#[cfg(test)]
pub(crate) use link_state::{LinkState, Phase};
