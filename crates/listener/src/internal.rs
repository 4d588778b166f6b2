//! Export new items here if only the `node` crate needs them.

pub use crate::component::{
    CHECK_INTERVAL, ConnectorReport, OWN_CLUSTER_TEXT, SteppedStream, uplink_check_name,
};
pub use crate::connector::{
    CheckResults, CommandStage, CommandStatus, ConnectorState, ConnectorStatus, ConnectorStep,
    SteppedConnector, boot_time,
};
pub use crate::meter::{COMMAND_NOT_CONNECTED, COMMAND_NOT_RUNNING, CommandProgress, PingStanding};
pub use crate::outbox::{FramedDelivery, StanzaBuffer, UplinkEpochs, stanzas_in};
pub use crate::port::accept_on;
pub use crate::server::verify_dialback_on;
pub use crate::settings::{Declaration, Declarations};
pub use crate::signature_methods;
pub use crate::tls::{Signature, SignatureVerdict};
pub use crate::uplink::{Silence, take_repeatable_bounces};

/// The rules of flow control.
pub mod flow {
    pub use crate::flow::*;
}

/// Sockets, clocks and randomness, real or simulated.
pub mod system {
    pub use crate::system::*;
}

/// The durations on which failover depends.
pub mod timers {
    pub use crate::timers::*;
}
