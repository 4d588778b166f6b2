//! The receiving end of a link: each parcel once and in order, and what becomes of it.

mod incoming;
mod link_service;
mod local_delivery;
mod pace;
mod receive_error;
mod receiver;
mod receivers;
mod relay;
mod server;
mod settlements;

pub(crate) use link_service::LinkService;
pub(crate) use local_delivery::{LocalDelivery, Outcome};
pub(crate) use receivers::Receivers;
#[cfg(test)]
pub(crate) use {receive_error::ReceiveError, server::check_sender};
