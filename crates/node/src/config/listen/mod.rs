//! `[[listen.component]]`: the listeners of components, and who may do what there.

mod access;
mod acl;
mod instance_keys;
mod keys;
mod listener;
mod secrets;
mod shaper;

pub(super) use access::AccessRules;
pub(super) use acl::Acl;
pub(crate) use instance_keys::INSTANCE_KEYS;
pub(crate) use keys::{COMPONENT_KEYS, SERVER_KEYS};
pub(super) use keys::{millis_text, timeout, tls_mode};
pub(crate) use listener::ComponentListener;
pub(super) use listener::{ip_address, read_address, skip_what_means_nothing};
pub(crate) use secrets::{ListenerSecrets, read_inline_secret, read_secret};
pub(super) use shaper::Shapers;
