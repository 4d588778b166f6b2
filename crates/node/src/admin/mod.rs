//! The operator's view of a node and its cluster.
//!
//! Owns the APIs `traffic`, `status` and `events`, the HTTP server (`http`) with its status page
//! (`page`) and per-domain checks (`domains`), and the tables that the page shares with the command
//! line (`overview`). All of them show the same `verdict` on a domain.
//!
//! Calls `router`, `instances`, `uplink`, `federation`, `telemetry`, `events`,
//! `api_access` and `config`. Start at [`traffic::TrafficService`] in `traffic/service.rs`.

pub(crate) mod domains;
pub(crate) mod events;
pub(crate) mod http;
pub(crate) mod overview;
pub(crate) mod page;
pub(crate) mod status;
pub(crate) mod traffic;
pub(crate) mod verdict;
