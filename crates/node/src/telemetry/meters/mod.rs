//! Who is slow, who floods (contract A5). Each connection counts for itself, in a `Meter`; here all of them are read once
//! in a second, apart from the stanzas' way.
//!
//! - `panel`: [`Meters`], all of a node; `metered`: one connection; `observer`: what sees its stanzas
//! - `window`: rates; `trend`: when somebody is slow or floods, pure; `warnings`: what the log says of it
//! - `bounces`: for whom stanzas were not delivered; `departures`: who has gone, and why
//! - `stream_status`: the state of s2s streams and uplinks
//! - `export`: what Prometheus is told

mod bounces;
mod connection;
mod sampler;
mod stream_status;
mod trend;
mod warnings;
mod window;

pub(crate) use bounces::DomainBounces;
pub(crate) use connection::{ConnectionStats, Departure, Kind, Measurable};
pub(crate) use sampler::Meters;
pub(crate) use stream_status::{Endpoints, Phase, StreamStatus};
