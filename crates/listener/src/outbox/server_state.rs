//! Decides when a component must log in again, because a gap in its uplinks has cost it its state
//! on the server (contract U6).
//!
//! A server forgets everything when it restarts, and its rooms kick the occupants that they cannot
//! reach. A resumable client takes what is known here to its next node, because the failure that
//! causes a gap often ends its connection too.

use std::time::Duration;

use tokio::time::Instant;

pub(crate) const GAP_TEXT: &str =
    "The connection to the XMPP server was interrupted, please connect again";
const RS: &str = "urn:switchyard:resumption:0";

/// A domain's uplinks. An epoch identifies a series of connections without a gap, and is never 0.
#[derive(Debug)]
pub struct UplinkEpochs {
    /// Those of the open connections.
    pub open: Vec<u32>,
    /// Those that the server has ended.
    pub ended: Vec<u32>,
    /// How long stanzas wait for a connection.
    pub hold: Duration,
    /// `reset_components`, if it is written.
    pub always_resets: Option<bool>,
}

/// What one stream has on the server behind its uplinks.
#[derive(Default)]
pub(super) struct ServerState {
    /// Since when its domain has had no open uplink, if that was so at its login.
    down_since: Option<Instant>,
    /// The epochs that were last open. Empty if none has been since the component logged in.
    epochs: Vec<u32>,
    /// The server has ended one of them.
    is_ended: bool,
    has_joined: bool,
    /// Present if the client understands `<rooms/>` and `<reconnect/>`.
    client: Option<Box<ClientState>>,
}

struct ClientState {
    /// The text of its last `<rooms/>`.
    rooms: String,
    runs_command: bool,
    must_reconnect: bool,
}

impl ServerState {
    /// True if a gap has just ended, and the component must log in again.
    fn observe(&mut self, uplinks: &UplinkEpochs, now: Instant) -> bool {
        let is_new = self.epochs.is_empty();
        let is_own = |epoch: &u32| self.epochs.contains(epoch);
        self.is_ended |= uplinks.ended.iter().any(|epoch| is_new || is_own(epoch));
        if uplinks.open.is_empty() {
            self.down_since.get_or_insert(now);
            return false;
        }
        let is_gap = match is_new {
            // Its first stanzas have waited for the uplink, whose hold began before the login.
            true => self
                .down_since
                .is_some_and(|at| now - at > uplinks.hold * 2 / 3),
            false => !uplinks.open.iter().any(is_own),
        };
        self.epochs.clone_from(&uplinks.open);
        let has_lost_state = std::mem::take(&mut self.is_ended) || self.has_joined;
        is_gap && uplinks.always_resets.unwrap_or(has_lost_state)
    }

    /// The epochs in which the component is in its rooms. Empty if it has joined none.
    fn rooms(&self) -> String {
        match (self.has_joined, &self.epochs[..]) {
            (false, _) => String::new(),
            (true, []) => "0".to_owned(),
            (true, epochs) => Vec::from_iter(epochs.iter().map(u32::to_string)).join(" "),
        }
    }

    pub(super) fn note_join(&mut self) {
        self.has_joined = true;
    }

    /// True if the stream must be reset. A connector's command is told to reconnect within its
    /// instance instead.
    pub(super) fn update(&mut self, uplinks: &UplinkEpochs) -> bool {
        if !self.observe(uplinks, Instant::now()) {
            return false;
        }
        self.has_joined = false;
        match self.client.as_mut().filter(|client| client.runs_command) {
            Some(client) => client.must_reconnect = true,
            None => return true,
        }
        false
    }

    pub(super) fn restore(&mut self, rooms: &str, runs_command: bool) {
        self.epochs = rooms.split(' ').flat_map(str::parse).collect();
        self.has_joined = !self.epochs.is_empty();
        self.client = Some(Box::new(ClientState {
            rooms: self.rooms(),
            runs_command,
            must_reconnect: false,
        }));
    }

    pub(super) fn take_news(&mut self) -> String {
        let (rooms, mut news) = (self.rooms(), String::new());
        let Some(client) = &mut self.client else {
            return news;
        };
        if std::mem::take(&mut client.must_reconnect) {
            news = format!("<reconnect xmlns='{RS}'/>");
        }
        if client.rooms != rooms {
            news += &format!("<rooms xmlns='{RS}'>{rooms}</rooms>");
            client.rooms = rooms;
        }
        news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLD: Duration = Duration::from_secs(30);

    /// Whether each of `steps`, the open and the ended epochs, resets a stream. They are `delay` apart.
    fn resets(
        (has_joined, always_resets): (bool, Option<bool>),
        delay: Duration,
        steps: &[(&[u32], &[u32])],
    ) -> Vec<bool> {
        let mut now = Instant::now();
        let mut state = ServerState {
            has_joined,
            ..ServerState::default()
        };
        let observe = |(open, ended): &(&[u32], &[u32])| {
            let uplinks = UplinkEpochs {
                open: open.to_vec(),
                ended: ended.to_vec(),
                hold: HOLD,
                always_resets,
            };
            now += delay;
            state.observe(&uplinks, now)
        };
        steps.iter().map(observe).collect()
    }

    #[test]
    fn contract_u6_a_gap_resets_the_streams_that_have_lost_something() {
        let steps: [(&[u32], &[u32]); 8] = [
            (&[1], &[9]),
            (&[1, 2], &[]),
            (&[2], &[1]),
            (&[3], &[1]),
            (&[], &[3]),
            (&[], &[]),
            (&[4], &[]),
            (&[4], &[3]),
        ];
        for (stream, expected) in [
            ((false, None), &[6][..]),
            ((true, None), &[3, 6]),
            ((false, Some(true)), &[3, 6]),
            ((true, Some(false)), &[]),
        ] {
            let found = resets(stream, Duration::ZERO, &steps);
            let at = Vec::from_iter((0..steps.len()).filter(|step| found[*step]));
            assert_eq!(at, expected, "{stream:?}");
        }
    }

    #[test]
    fn contract_u6_a_login_during_a_gap_is_repeated_only_if_its_stanzas_may_have_bounced() {
        let steps: [(&[u32], &[u32]); 2] = [(&[], &[]), (&[1], &[])];
        assert_eq!(resets((true, None), HOLD / 2, &steps), [false, false]);
        assert_eq!(resets((true, None), HOLD, &steps), [false, true]);
        assert_eq!(resets((false, None), HOLD, &steps), [false, false]);
    }
}
