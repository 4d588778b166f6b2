use std::fmt::Debug;
use std::time::Duration;

use crate::xmpp::{Stanza, StanzaBatch, StanzaFault};

/// Is shown the stanzas of one connection. Implemented by the node; no call may block.
pub trait Observer: Debug + Send + Sync {
    /// These were read, and are about to be routed.
    fn received(&self, batch: StanzaBatch<'_>);

    /// `stanza` of `buffer` was read, and goes no further.
    fn invalid(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault);

    /// These runs of stanzas, each with its length in stanzas, were written. The last may be cut off.
    fn written(&self, runs: &mut dyn Iterator<Item = (&[u8], u32)>);

    /// So many stanzas that were read here were written to their destination so much later.
    fn delivered(&self, stanzas: u64, after: Duration);
}
