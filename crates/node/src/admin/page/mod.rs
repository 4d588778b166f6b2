//! The page on the HTTP port: the cluster and its last hour, to look at.

mod proto;
mod recorder;
mod reporter;
mod routes;

pub(crate) use recorder::Recorder;
pub(crate) use reporter::Reporter;
pub(crate) use routes::routes;
