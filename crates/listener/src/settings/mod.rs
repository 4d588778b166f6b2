//! How a listener serves its components: [`ListenerConfig`], and [`LiveConfig`], which a reload replaces.

mod access;
mod conflict;
mod domain_patterns;
mod instance_options;
mod listener_config;
mod live_config;
mod outbox_limits;
mod secrets;
mod server_rules;

pub use access::{
    AccessClass, AccessClause, AccessPattern, AccessRule, AccessScope, Decision, JidPart, PartTest,
    RegexpError,
};
pub use conflict::{Balance, ConflictBehaviour, ConflictScope};
pub use domain_patterns::DomainPatterns;
pub use instance_options::InstanceOptions;
pub use listener_config::ListenerConfig;
pub use live_config::LiveConfig;
pub use outbox_limits::OutboxLimits;
pub(crate) use secrets::Candidates;
pub use secrets::{SecretSet, Secrets};
pub use server_rules::ServerRules;
