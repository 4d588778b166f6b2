//! Neighbouring versions get along.

mod protocols;
mod two_versions;
