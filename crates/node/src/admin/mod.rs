//! What operators query: the traffic API, its views and the HTTP server.

pub(crate) mod domains;
pub(crate) mod http;
pub(crate) mod overview;
pub(crate) mod page;
pub(crate) mod traffic;
