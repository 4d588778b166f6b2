//! What is asked over gRPC: by peers in `peer`, by programs and operators in the rest.

mod api;
mod changing;
mod cluster;
pub(crate) mod convert;
mod listing;
mod long_answers;
pub(crate) mod peer;
mod pulse;
mod registry;
mod snapshots;
mod status;
mod watcher;
mod watching;

pub use self::api::{API_DESCRIPTOR_SET, API_SERVICES, ApiServices, LONGEST_QUESTION};
pub(crate) use self::changing::Changing;
pub(crate) use self::cluster::ClusterService;
pub(crate) use self::pulse::Pulse;
pub(crate) use self::registry::RegistryService;
pub(crate) use self::status::Observer;
pub use registry::Balancer;
