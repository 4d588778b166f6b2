//! The heartbeats of a connector that runs a command, in both directions (contract C7).
//!
//! The node's heartbeats carry the lease. On a slow line they wait behind stanzas, so the connector
//! can ask for copies on a second connection. Its own heartbeats show that it is not frozen.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::component::registrar::{ConnectionId, Permit, Registrar, Supervision};
use crate::component::resumption::RS;
use crate::meter::CommandProgress;
use crate::outbox::Outbox;
use crate::system::HashMap;
use crate::timers::COMMAND_LEASE;
use crate::wire::StanzaAcks;
use crate::xmpp::{Component, XmppStreamId};

/// A connector that has sent nothing for this long gets no lease.
const CONNECTOR_SILENCE: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(250);

/// Writes the permits of one connection, with timestamps that count from its start.
#[derive(Clone)]
pub(super) struct PermitSource {
    supervision: Arc<dyn Supervision>,
    opened: Instant,
    /// The client takes `<clock/>`.
    has_clock: bool,
}

impl PermitSource {
    pub(super) fn new(supervision: Arc<dyn Supervision>, has_clock: bool) -> Self {
        Self {
            supervision,
            opened: Instant::now(),
            has_clock,
        }
    }

    /// The element for the next heartbeat, which may be empty.
    pub(super) fn next(&self, is_moving: bool) -> String {
        let at = self.opened.elapsed();
        match self.supervision.permit(is_moving) {
            Permit::Denied if self.has_clock => {
                format!("<clock xmlns='{RS}' at='{}'/>", at.as_millis())
            }
            permit => run_element(permit, at),
        }
    }
}

/// The `<run/>` for `permit`, if any, `at` this time after the stream has opened.
pub(super) fn run_element(permit: Permit, at: Duration) -> String {
    match permit {
        Permit::Denied => String::new(),
        Permit::Unlimited => format!("<run xmlns='{RS}'/>"),
        Permit::Lease(lease) => {
            let (at, lease) = (at.as_millis(), lease.as_millis());
            format!("<run xmlns='{RS}' at='{at}' lease='{lease}'/>")
        }
    }
}

/// The connections of a listener whose permits a second connection can ask for, by random key.
#[derive(Default)]
pub(super) struct PermitSources(Mutex<HashMap<String, PermitSource>>);

/// Keeps a source in [`PermitSources`] until it is dropped.
pub(super) struct ListedSource<'a> {
    sources: &'a PermitSources,
    key: String,
}

impl PermitSources {
    /// `None` if the client takes no `<clock/>`, or the system has no randomness.
    pub(super) fn insert(&self, source: &PermitSource) -> Option<ListedSource<'_>> {
        let id = source.has_clock.then(XmppStreamId::random)?.ok()?;
        let key = id.as_str().to_owned();
        self.0.lock().insert(key.clone(), source.clone());
        Some(ListedSource { sources: self, key })
    }

    pub(super) fn get(&self, key: &str) -> Option<PermitSource> {
        self.0.lock().get(key).cloned()
    }
}

impl ListedSource<'_> {
    /// The connection's first timestamp, which tells the client the key.
    pub(super) fn announcement(&self) -> String {
        format!("<clock xmlns='{RS}' at='0' key='{}'/>", self.key)
    }
}

impl Drop for ListedSource<'_> {
    fn drop(&mut self) {
        self.sources.0.lock().remove(&self.key);
    }
}

/// Reports the connector's silence in the meter. Returns when a silent connector has the role, and
/// keeps another copy from it. Must run in the reader's task, so that it sees the reader only while
/// that waits.
pub(super) async fn until_passed_over(
    registrar: &impl Registrar,
    (component, connection): (&Component, ConnectionId),
    outbox: &Outbox,
    (acks, permits): (&StanzaAcks, &PermitSource),
) {
    let (meter, mut input, mut silence) = (outbox.meter(), 0, Duration::ZERO);
    loop {
        // Counting ticks leaves out the time for which this process was suspended.
        sleep(TICK).await;
        let has_input = std::mem::replace(&mut input, meter.line.input()) < input;
        silence = match has_input || outbox.is_reader_busy() {
            true => Duration::ZERO,
            false => silence + TICK,
        };
        let (is_silent, was_silent) = (silence >= CONNECTOR_SILENCE, meter.is_connector_silent());
        if !is_silent && !was_silent {
            continue;
        }
        meter.set_connector_silent(is_silent);
        // Under the other policies, it keeps its permit and delays no other copy.
        let has_rival = is_silent
            && registrar.has_several_instances(component)
            && permits.supervision.permit(false) == Permit::Denied;
        let is_standby = meter.command_progress() == CommandProgress::Waiting;
        acks.withhold_stanzas(has_rival && is_standby);
        if has_rival
            && (is_standby || silence >= COMMAND_LEASE)
            && registrar.takes_traffic(component, connection)
        {
            return;
        }
    }
}
