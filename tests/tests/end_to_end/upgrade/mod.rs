//! Compatibility between adjacent versions.

mod never_joined;
mod protocols;
pub(crate) mod release;
mod rooms;
mod two_versions;
