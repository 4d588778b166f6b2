//! What a node records about its traffic.
//!
//! Owns connection statistics (`meters`), Prometheus metrics (`metrics`) and stanza traces
//! (`trace`). Calls only `events`, `stanzas`, `units` and `version`, so that every subsystem can
//! record here. Start at [`meters::Meters`] in `meters/sampler.rs`.

pub(crate) mod meters;
pub(crate) mod metrics;
pub(crate) mod proto;
pub(crate) mod trace;
