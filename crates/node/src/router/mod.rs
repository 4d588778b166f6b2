//! Where a stanza goes: MongooseIM's ordered chain of routing modules (`places/`), and the switch that joins
//! components, links and the registry. `uplinks/`: servers that take the cluster for their component.
//!
//! The life of a stanza is in `session.rs` (choosing), `hand_over.rs` (handing on), `attendant.rs` (what cannot
//! be taken now) and `answer.rs` (answering when that fails). What comes back from components and links enters
//! by `incoming.rs`, and so does what links bring.

mod admission;
mod answer;
mod attendant;
mod components;
mod focus;
mod hand_over;
mod incoming;
mod losses;
mod metrics;
mod order;
mod outside;
mod places;
mod registrar;
mod session;
mod shared;
mod slow_instance;
mod switch;
mod undeliverable;
mod uplinks;

pub(crate) use losses::follow as follow_losses;
pub(crate) use metrics::RouterMetrics;
pub(crate) use places::{Chain, Uplink};
pub(crate) use switch::{Switch, SwitchConfig};
pub(crate) use uplinks::{Grants, OpenUplink, TurnError};
