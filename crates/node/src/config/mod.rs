//! The configuration file: TOML, with MongooseIM's keys wherever MongooseIM has the feature.
//!
//! Owns parsing and validation, the comparison of two configurations on a reload, and the settings
//! that nodes compare with each other. Calls `api_access`, `federation` and `tls` to build their
//! settings, and `version`. Start at [`NodeConfig`] in `configuration.rs`, then read `load.rs`.
//!
//! `parser` keeps the position of every key, and each other module reads its section into a
//! validated type. All errors are reported together, with file and line. Nothing is bound or
//! written until the whole file is valid.

mod api;
mod changes;
mod cluster;
mod component;
mod configuration;
mod disco;
mod general;
mod http;
mod listen;
mod load;
mod log;
mod mongooseim;
mod node;
mod overruled;
pub(crate) mod packaged;
mod parser;
pub(crate) mod profile;
mod s2s;
mod tls;
mod uplink;

#[cfg(test)]
mod tests;

pub(crate) use api::{Api, DEFAULT_API_LISTEN};
pub(crate) use changes::ConfigChanges;
pub(crate) use cluster::{Bootstrap, Cluster, ClusterTls, REGISTRY_KEYS, RegistrySection};
pub(crate) use component::DeclaredComponent;
pub(crate) use configuration::NodeConfig;
pub(crate) use disco::{DISCO_KEYS, Disco, ServerInfo};
pub(crate) use general::{GENERAL_KEYS, General, RoutingModule};
pub(crate) use http::{DEFAULT_HTTP_LISTEN, Http, PageAccess};
pub(crate) use listen::{COMPONENT_KEYS, ComponentListener, INSTANCE_KEYS, SERVER_KEYS};
pub(crate) use load::{LoadError, load, parse, reload, renew};
pub(crate) use log::{Log, LogFormat, LogLevel};
pub(crate) use node::{DEFAULT_JOIN_BYTES, NODE_KEYS, NodeSection, WaitingLimits, is_name};
pub(crate) use overruled::{balance_of, policy_of};
pub(crate) use parser::{
    ConfigError, ConfigSnapshot, FileChange, FromFiles, HostPort, KeyTable, UnusedKeys, list,
    read_secret_file, set, user_name,
};
pub(crate) use s2s::{OUTGOING_KEYS, ServerListener};
pub(crate) use tls::ComponentTls;
pub(crate) use uplink::{DEFAULT_MAX_STANZA_SIZE, UplinkSection};
