//! What a session tells its next node about the component's replies to pings (contract B6).

use tokio::time::Instant;

use super::elements::RS;

#[derive(Debug, Default)]
pub(super) struct PingReplies {
    pub(super) has_replied: bool,
    /// An earlier run of the connector's command has.
    pub(super) has_history: bool,
    /// When the first ping came since the component last wrote a stanza.
    silent_since: Option<Instant>,
    /// Other stanzas have come since its last reply.
    has_work: bool,
}

impl PingReplies {
    /// A node has sent a stanza.
    pub(super) fn note_sent(&mut self, is_ping: bool, now: Instant) {
        if is_ping {
            self.silent_since.get_or_insert(now);
        } else {
            self.has_work = true;
        }
    }

    /// The component has written a stanza.
    pub(super) const fn note_written(&mut self, is_reply: bool) {
        self.silent_since = None;
        self.has_replied |= is_reply;
        self.has_work &= !is_reply;
    }

    /// The element for a new connection, which may be empty.
    pub(super) fn report(&self, now: Instant) -> String {
        if self.has_replied {
            let since = self.silent_since.filter(|_| self.has_work);
            let stalled = since.map_or(0, |since| (now - since).as_secs());
            format!("<responsive xmlns='{RS}' stalled='{stalled}'/>")
        } else if self.has_history {
            format!("<history xmlns='{RS}'/>")
        } else {
            String::new()
        }
    }
}
