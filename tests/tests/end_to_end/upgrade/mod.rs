//! Compatibility between adjacent versions.

mod never_joined;
mod protocols;
mod release;
mod two_versions;
