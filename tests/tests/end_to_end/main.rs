//! End-to-end tests of whole clusters. A test that starts with `simulate!()` runs in simulated time,
//! and any other on real processes.

#[macro_use]
mod simulated;

mod access;
mod api_access;
mod back_pressure;
mod campaign;
mod cli;
mod component_tls;
mod conflict;
mod connector;
#[cfg(target_os = "linux")]
mod continuity;
mod dead_hosts;
mod declared;
mod descriptors;
mod diagnosis;
mod disk;
mod documents;
mod entity;
mod events;
mod expiry;
mod faults;
mod federation;
mod filtering;
#[path = "../../golden/mod.rs"]
mod golden;
mod install;
mod instance_views;
mod intruders;
mod log;
mod members;
mod metrics;
mod names;
mod node_tls;
mod order;
mod overlapping_faults;
mod partitions;
mod query;
mod reconnect;
mod reload;
mod renewal;
mod replicas;
mod restarts;
mod resumable;
mod rooms;
mod routing;
mod safe_defaults;
mod server_domains;
#[cfg(target_os = "linux")]
mod sockets;
mod steering;
mod unwritten;
mod upgrade;
mod uplink_acks;
mod uplink_failover;
mod uplink_holders;
mod uplink_outages;
mod uplink_sessions;
mod uplinks;
mod zombies;

use simulated::{simulated, simulated_seeds};
