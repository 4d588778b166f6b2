//! The options of a listener.
//!
//! Owns the configuration types, handshake secrets and access rules, and does no I/O. Calls
//! `guard`, `tls` and `xmpp`. Start at [`ListenerConfig`] in `listener_config.rs`.
//!
//! A reload publishes one [`SettingsSnapshot`] through [`LiveConfig`]. Each connection resolves its
//! [`ConnectionSettings`] from that snapshot.

mod access;
mod connection;
mod declarations;
mod domain_patterns;
mod listener_config;
mod live_config;
mod secrets;
mod snapshot;

pub use access::{
    AccessClass, AccessClause, AccessPattern, AccessRule, AccessScope, Decision, JidPart, PartTest,
    RegexpError,
};
pub(crate) use connection::ConnectionSettings;
pub use declarations::{Declaration, Declarations};
pub use domain_patterns::DomainPatterns;
pub use listener_config::{
    Balance, ConflictBehaviour, ConflictScope, InstanceOptions, ListenerConfig, OutboxLimits,
    ServerRules,
};
pub use live_config::LiveConfig;
pub(crate) use secrets::Candidates;
pub use secrets::{SecretSet, Secrets};
pub(crate) use snapshot::SettingsSnapshot;
