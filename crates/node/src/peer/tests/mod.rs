//! Tests of links, on a model and over real sockets.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests are not simulated"
)]

mod authentication;
mod fixture;
mod golden;
mod links;
mod model;
mod proxy;
mod returns;
