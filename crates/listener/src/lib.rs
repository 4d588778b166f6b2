//! XMPP components on a socket (XEP-0114): XML, streams, stanzas, JIDs, and one task pair for each
//! connected component.
//!
//! The crate knows XMPP and one connection. What lies behind a connection it is handed as two
//! traits: [`Registrar`], to register a component's name, and [`Router`], to route its stanzas. It
//! knows nothing of Raft, gRPC or other nodes.
//!
//! From the ground up; each folder uses only those above it in this list:
//!
//! - `xmpp`: what XMPP says, without I/O: XML, addresses, stanzas, errors
//! - `guard`: what keeps those who connect from harming others, on any port
//! - [`tls`]: certificates, keys and handshakes, for any port
//! - `settings`: how a listener serves: [`ListenerConfig`], secrets, access rules
//! - `meter`: what a connection has carried, for operators
//! - `outbox`: what waits to be written to a component
//! - `port`: accepts connections, whatever is spoken on them
//! - `wire`: bytes in and out of one connection
//! - `component`: a component's stream, from its header to its end; [`Listener`] is the way in
//! - `server`: streams between servers; [`Listener::serve_servers`] is the way in, [`dial`] the way out
//! - `uplink`: connections to servers that take us for a component of theirs; see [`HostStream`]
//! - `connector`: keeps a component connected while its instance moves between nodes; see [`Connector`]

mod client;
mod component;
mod connector;
mod deprecated;
#[doc(hidden)]
pub mod fuzzing;
mod guard;
#[doc(hidden)]
pub mod internal;
mod meter;
mod outbox;
mod ping;
mod port;
mod server;
mod settings;
pub mod tls;
mod uplink;
mod wire;
mod xmpp;

pub use component::{
    Admission, Arrival, ConnectionId, Permit, RegisterError, RegisterRequest, Registrar,
    ResumeToken, Resumption, RouteSession, Router, Supervision, Suspension,
};
pub use connector::{Connector, ConnectorConfig, NodeAddress, Program, ProgramEvent, SecretSource};
pub use deprecated::*;
pub use guard::{Crowd, Guest, LogLimit, Secret, Source, SourceNetwork};
pub use meter::{Backlog, Counts, Endpoint, HeldUp, Holdup, Meter, Observer, Timestamp};
pub use outbox::{
    CloseReason, Compactor, Consignor, Delivery, OpenConnection, Origin, Outbox, OutboxAccount,
    Portion, Progress, PushError, Receipt, Sender, Share as OutboxShare,
};
pub use port::{BindError, Listener, ListenerHandle, ListenerMetrics, ReloadError, accept};
pub use server::{
    Claim, Dial, DialbackSecret, Established, Pace, Proof, ServerRouter, StreamEnd, Verdict, Visit,
    ask, dial,
};
pub use settings::{
    AccessClass, AccessClause, AccessPattern, AccessRule, AccessScope, Balance, ConflictBehaviour,
    ConflictScope, Decision, DomainPatterns, InstanceOptions, JidPart, ListenerConfig, LiveConfig,
    OutboxLimits, PartTest, RegexpError, SecretSet, Secrets, ServerRules,
};
pub use uplink::{
    HostDial, HostEnd, HostError, HostFault, HostRouter, HostStream, Joining, ProbeId, ProbeReport,
    Probes, ServerType,
};
pub use wire::{DialError, WhenWoken};
pub use xmpp::{
    Component, Domain, DomainError, Passage, SenderRule, Span, Stanza, StanzaBatch,
    StanzaCondition, StanzaFault, StanzaKind, StreamCondition, Tree, error_in_place, error_reply,
    escape_bidi, filter, is_bidi_control, jid, may_be_answered, xml, xml::for_servers,
};
