use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use crate::xmpp::{Stanza, StanzaBatch, StanzaFault, StreamCondition};

/// Is shown the stanzas of one connection. Implemented by the node; no call may block.
pub trait Observer: Debug + Send + Sync {
    /// What operators call the connection.
    fn name(&self) -> &str;

    /// These were read, and are about to be routed.
    fn received(&self, batch: StanzaBatch<'_>);

    /// `stanza` of `buffer` was read, and goes no further.
    fn invalid(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault);

    /// The stanza of which `buffer` has the head ends its stream with `condition` (contract X1 to X3).
    fn fatal(&self, buffer: &[u8], head: &Stanza, condition: StreamCondition);

    /// The component at `peer` is gone.
    fn ended(&self, peer: SocketAddr, why: &str);

    /// These runs of stanzas, each with its length in stanzas, were written. The last may be cut off.
    fn written(&self, runs: &mut dyn Iterator<Item = (&[u8], u32)>);

    /// So many stanzas that were read here were written to their destination so much later.
    fn delivered(&self, stanzas: u64, after: Duration);
}
