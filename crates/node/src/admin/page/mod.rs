//! The read-only status page on the HTTP port, which shows the cluster and its last hour.

mod proto;
mod recorder;
mod reporter;
mod routes;

pub(crate) use recorder::HistoryRecorder;
pub(crate) use reporter::PageReporter;
pub(crate) use routes::routes;
