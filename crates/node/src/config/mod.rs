//! Configuration: TOML in MongooseIM's syntax for what MongooseIM has, in ours for the rest.
//!
//! Two stages: the text is parsed with the places of its keys ([`reading::Section`] over them),
//! and each part reads its section into a validated type. Everything wrong with a file is said at
//! once, with file and line; nothing is bound or written before all of it is right.

mod api;
mod changes;
mod cluster;
mod configuration;
mod disco;
mod general;
mod http;
mod listen;
mod load;
mod log;
mod mongooseim;
mod node;
mod parser;
pub(crate) mod profile;
mod s2s;
mod tls;
mod uplink;

#[cfg(test)]
mod tests;

pub(crate) use api::{Api, DEFAULT_API_LISTEN};
pub(crate) use changes::Changes;
pub(crate) use cluster::{Cluster, ClusterTls, Entry, RegistrySection};
pub(crate) use configuration::Config;
pub(crate) use disco::{Disco, ServerInfo};
pub(crate) use general::{GENERAL_KEYS, General, RoutingModule};
pub(crate) use http::{DEFAULT_HTTP_LISTEN, Http, PageAccess};
pub(crate) use listen::{COMPONENT_KEYS, ComponentListener, INSTANCE_KEYS, SERVER_KEYS};
pub(crate) use load::{LoadError, load, parse, reload, renew};
pub(crate) use log::{Log, LogFormat, LogLevel};
pub(crate) use node::{NodeSection, WaitingLimits, is_name};
pub(crate) use parser::{
    ConfigError, FileChange, FromFiles, HostPort, KeyTable, Snapshot, UnusedKeys, list,
    read_secret_file, set,
};
pub(crate) use s2s::{OUTGOING_KEYS, ServerListener};
pub(crate) use tls::ComponentTls;
pub(crate) use uplink::Uplink;
