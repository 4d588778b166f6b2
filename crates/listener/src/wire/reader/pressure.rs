//! The waits of a reader while the node's memory is short (flow rules 5, 6). All are cancel safe.

use super::Reader;
use crate::flow::LONG_STANZA;
use crate::wire::handler::{RouteSession, StreamHandler};
use crate::xmpp::xml::recipient_in_start_tag;

impl<H: StreamHandler> Reader<H> {
    /// A long stanza is completed without a further turn, so that few are in memory at once.
    pub(super) fn needs_turn(&self) -> bool {
        !self.has_waited && self.burst.needs_turn(self.outbox.budget())
    }

    pub(super) async fn wait_for_turn(&mut self) {
        self.free_spare_memory();
        self.burst.take_turn(&self.outbox.account().turns).await;
    }

    /// Whether [`Self::wait_for_receiver`] must precede the next read.
    pub(super) fn is_at_long_stanza(&self) -> bool {
        let buffered = self.buffer.as_slice().len();
        !self.has_waited && self.outbox.budget().checks_receiver_first(buffered)
    }

    /// Waits until the receiver of the incomplete stanza has room. A blocked sender then holds only
    /// the start of it.
    pub(super) async fn wait_for_receiver(&mut self) {
        self.has_waited = true;
        self.free_spare_memory();
        let input = self.buffer.as_slice();
        if let Some(to) = recipient_in_start_tag(input.get(..LONG_STANZA).unwrap_or(input)) {
            self.handler.session().wait_for_receiver(to).await;
        }
        if self.burst.needs_turn(self.outbox.budget()) {
            self.wait_for_turn().await;
        }
    }

    /// Must precede a wait that may be long.
    pub(super) fn free_spare_memory(&mut self) {
        self.stanzas = Vec::new();
        self.buffer.shrink();
        self.share.set(self.input_size());
    }
}
