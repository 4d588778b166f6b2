//! Traces stanzas through this node for an operator (contract A5). Without an active trace, each
//! step costs one flag check per run of stanzas.

mod event;
mod filter;
mod tracer;

pub(crate) use event::{TraceAction, TraceEvent};
pub(crate) use filter::{JidPattern, TraceFilter};
pub(crate) use tracer::{PendingStep, Trace, TraceAccess, Tracer};
