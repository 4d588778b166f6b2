//! Connection statistics, and detection of slow and flooding connections (contract A5). Each
//! connection counts into its own `Meter`; [`Meters`] samples them every second, off the routing
//! path.

mod bounces;
mod connection;
mod recent_bounces;
mod sampler;
mod stream_status;
mod trend;
mod unfit;
mod warnings;

pub(crate) use bounces::DomainBounces;
pub(crate) use connection::{ConnectionKind, ConnectionStats, Departure, Measurable};
pub(crate) use recent_bounces::{BounceReason, MAX_BOUNCES};
pub(crate) use sampler::Meters;
pub(crate) use stream_status::{Endpoints, OpenFault, StreamPhase, StreamStatus};
