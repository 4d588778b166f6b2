//! XMPP on one connection: XML, JIDs, streams, TLS and outboxes.
//!
//! The crate knows nothing of Raft, gRPC or other nodes. The node supplies those through traits:
//! [`Registrar`] registers a component's domain, and [`Router`] routes its stanzas. Start at
//! [`Listener`].
//!
//! Each module imports only modules above it in this table.
//!
//! | Module | Contents |
//! |---|---|
//! | `timers` | the durations on which failover depends, and their order |
//! | `system` | sockets, clocks and randomness, real or simulated |
//! | `xmpp` | XML, JIDs, stanzas and errors, without I/O |
//! | `guard` | connection limits, fair CPU scheduling, log rate limits and secrets |
//! | [`tls`] | certificates, keys and handshakes |
//! | `settings` | [`ListenerConfig`], secrets by domain and access rules |
//! | `meter` | the statistics of a connection |
//! | `flow` | the rules of flow control, without I/O |
//! | `outbox` | stanzas from routing until acknowledgement, and their memory budget |
//! | `port` | accepting connections, for any protocol |
//! | `wire` | reading and writing an open stream |
//! | `ping` | the scheduler of component pings and uplink probes |
//! | `client` | the client side of the XEP-0114 handshake |
//! | `component` | the server side of XEP-0114 |
//! | `server` | s2s streams: [`Listener::serve_servers`] accepts them, and a [`Dial`] opens one |
//! | `uplink` | [`HostStream`], a connection to a server as its component |
//! | `connector` | [`Connector`], which keeps a component connected while its instance moves |

mod client;
mod command_exit;
mod component;
mod connector;
pub mod flow;
pub mod fuzzing;
mod guard;
mod meter;
mod outbox;
mod ping;
mod port;
mod server;
mod settings;
pub mod system;
pub mod timers;
pub mod tls;
mod uplink;
mod wire;
mod xmpp;

pub use component::{
    Admission, Arrival, CHECK_INTERVAL, ConnectionId, ConnectorReport, OWN_CLUSTER_TEXT, Permit,
    RegisterError, RegisterRequest, Registrar, ResumeToken, Resumption, RouteSession, Router,
    Supervision, Suspension, uplink_check_name,
};
pub use connector::{
    CheckResults, CommandStage, CommandStatus, Connector, ConnectorConfig, ConnectorState,
    ConnectorStatus, NodeAddress, SecretSource, boot_time,
};
pub use guard::{
    ConnectionLimiter, ConnectionPermit, LimiterKey, LogLimit, Secret, SourceNetwork, decode_text,
};
pub use meter::{
    Backlog, BlockReason, BlockedGuard, COMMAND_NOT_CONNECTED, COMMAND_NOT_RUNNING,
    CommandProgress, Counts, Endpoint, Meter, Observer, PingStanding, Timestamp,
};
pub use outbox::{
    CloseReason, Compactor, Delivery, DeliveryPart, FramedDelivery, OpenConnection, Origin, Outbox,
    OutboxAccount, Progress, PushError, Receipt, ReceiptSink, Sender, Share as OutboxShare,
    StanzaBuffer, UplinkEpochs, stanzas_in,
};
pub use port::{BindError, Listener, ListenerHandle, ListenerMetrics, accept_on};
pub use server::{
    Claim, Dial, DialbackSecret, Established, InboundSession, Proof, ServerRouter, StreamEnd,
    StreamTimings, Verdict, verify_dialback_on,
};
pub use settings::{
    AccessClass, AccessClause, AccessPattern, AccessRule, AccessScope, Balance, ConflictBehaviour,
    ConflictScope, Decision, Declaration, Declarations, DomainPatterns, InstanceOptions, JidPart,
    ListenerConfig, LiveConfig, OutboxLimits, PartTest, RegexpError, SecretSet, Secrets,
    ServerRules,
};
pub use system::{Program, ProgramEvent};
pub use tls::{Signature, SignatureVerdict};
pub use uplink::{
    HostDial, HostEnd, HostError, HostFault, HostHandshake, HostRouter, HostStream, ProbeId,
    ProbeReport, Probes, ServerType, Silence,
};
pub use wire::{DialError, WhenWoken};
pub use xmpp::{
    Component, Domain, DomainError, Forwarding, SenderRule, Span, Stanza, StanzaBatch,
    StanzaCondition, StanzaFault, StanzaKind, StreamCondition, Tree, error_in_place, error_reply,
    escape_bidi, filter, is_bidi_control, jid, may_bounce, xml, xml::for_servers,
};
