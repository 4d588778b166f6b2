//! Wiring that only the `node` crate needs. It is not public API and may change in any release.
