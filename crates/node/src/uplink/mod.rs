//! Connections to servers that take the cluster for a component of theirs (contract U): each is held by one node.
//!
//! - `connections`: those that there are to be; `driver`: one of them; `status`: how it is

mod connections;
mod driver;
mod host_session;
mod replay;
mod status;
mod turn;

pub(crate) use connections::Connections;
