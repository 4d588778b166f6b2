//! Tests of links, on a model and over real sockets.

mod authentication;
mod fixture;
mod golden;
mod links;
mod model;
mod proxy;
mod returns;
