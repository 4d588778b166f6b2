//! The receiving end of a link: delivers each batch once and in order, and reports its outcome.

mod local_delivery;
mod receivers;
mod relay;
mod service;
mod settlements;

pub(crate) use local_delivery::{DeliveryOutcome, LocalDelivery};
pub(crate) use receivers::LinkReceivers;
pub(crate) use service::LinkService;
#[cfg(test)]
pub(crate) use service::check_sender;
#[cfg(test)]
pub(crate) use settlements::ReceiveError;
