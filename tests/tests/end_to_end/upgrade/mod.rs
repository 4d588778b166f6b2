//! Neighbouring versions get along.

mod never_joined;
mod protocols;
mod release;
mod two_versions;
