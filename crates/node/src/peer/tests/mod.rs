//! Links as models, and over real sockets.

mod fixture;
mod golden;
mod handing_back;
mod links;
mod model;
mod names;
mod proxy;
