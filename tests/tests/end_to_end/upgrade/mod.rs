//! Compatibility between adjacent versions.

mod never_joined;
mod protocols;
pub(crate) mod release;
mod two_versions;
