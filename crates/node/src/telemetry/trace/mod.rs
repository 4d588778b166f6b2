//! Follows stanzas through this node while an operator looks (contract A5). While nobody does, a step costs one look at a
//! flag for a whole run of stanzas.

mod event;
mod filter;
mod tracer;

pub(crate) use event::{Event, Step, TraceRecord};
pub(crate) use filter::{Address, TraceFilter};
pub(crate) use tracer::{Trace, TraceAccess, Tracer};
