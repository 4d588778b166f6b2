//! The read-only status page on the HTTP port, which shows the cluster and its last hour.

mod proto;
mod recorder;
mod reporter;
mod routes;

pub(crate) use recorder::Recorder;
pub(crate) use reporter::Reporter;
pub(crate) use routes::routes;
