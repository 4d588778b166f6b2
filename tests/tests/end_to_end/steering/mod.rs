//! Operator commands for diagnosis and recovery (contract A3, A6).

mod health_proxy;
mod minority;
#[cfg(target_os = "linux")]
mod notifications;
pub(crate) mod recover;
mod round_trip;
mod several_addresses;
pub(crate) mod status;
mod undrain;
