//! End-to-end tests against clusters of real processes. They form one test program, so that their
//! waits for leases and elections overlap.

mod access;
mod api_access;
mod back_pressure;
mod chaos;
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
mod node_tls;
mod order;
mod partitions;
mod query;
mod reconnect;
mod rejoin;
mod reload;
mod renewal;
mod replicas;
mod restarts;
mod resumable;
mod routing;
mod server_domains;
mod steering;
mod unwritten;
mod upgrade;
mod uplink_failover;
mod uplink_holders;
mod uplink_outages;
mod uplink_sessions;
mod uplinks;
mod zombies;
