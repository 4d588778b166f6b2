//! How a listener serves its components: [`ListenerConfig`], and [`LiveConfig`], which a reload replaces.

mod access;
mod domain_patterns;
mod listener_config;
mod live_config;
mod secrets;

pub use access::{
    AccessClass, AccessClause, AccessPattern, AccessRule, AccessScope, Decision, JidPart, PartTest,
    RegexpError,
};
pub use domain_patterns::DomainPatterns;
pub use listener_config::{
    Balance, ConflictBehaviour, ConflictScope, ListenerConfig, OutboxLimits, ServerRules,
};
pub use live_config::{InstanceOptions, LiveConfig};
pub(crate) use secrets::Candidates;
pub use secrets::{SecretSet, Secrets};
