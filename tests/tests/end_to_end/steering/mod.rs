//! What an operator does when something is wrong (contract A3, A6).

mod recover;
mod several_addresses;
mod status;
mod undrain;
