//! Follows stanzas through this node while an operator looks (contract A5). While nobody does, a step costs one look at a
//! flag for a whole run of stanzas.

mod event;
mod filter;
mod tracer;

pub(crate) use event::{Event, Sighting, Step};
pub(crate) use filter::{Address, Filter};
pub(crate) use tracer::{Clearance, Trace, Tracer};
