//! Neighbouring versions get along.

mod protocols;
mod release;
mod two_versions;
