//! Servers of elsewhere (contract F): which stream leads to which remote domain, and how it is found.
//!
//! - `settings`, `policy`: what the configuration says; `keys`: what proves our domains by dialback
//! - `targets`, `names`: where the server of a domain is, by DNS; `reach`: where we do not go
//! - `dialer`: from a domain to a stream; `failure`: why there is none; `streams`: those that there are; `generation`: which of
//!   them end together

mod context;
mod diagnosis;
mod dialer;
mod dns;
mod driver;
mod failure;
mod keys;
mod outgoing;
mod policy;
mod settings;
mod streams;

#[cfg(test)]
mod dns_tests;

pub(crate) use diagnosis::Step;
pub(crate) use driver::Answering;
pub(crate) use failure::FailureKind;
pub(crate) use keys::Keys;
pub(crate) use policy::{Policy, Reach};
pub(crate) use settings::{Address, Settings};
pub(crate) use streams::Federation;
