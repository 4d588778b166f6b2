//! What the router records: connection statistics, Prometheus metrics and traces.

pub(crate) mod meters;
pub(crate) mod metrics;
pub(crate) mod proto;
pub(crate) mod trace;
