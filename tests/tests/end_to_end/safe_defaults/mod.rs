//! What a node does with a file that writes none of the keys concerned.

mod api;
mod reloads;
pub(crate) mod uplinks;
