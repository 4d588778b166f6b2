//! The status of the cluster (contract A6): `observer` asks, `diagnosis` says what is wrong, `differences` compares
//! configurations.

mod diagnosis;
mod differences;
mod observer;

pub(crate) use self::observer::Observer;
