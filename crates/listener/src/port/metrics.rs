//! The counters and gauges of a listener.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use strum::VariantArray;

use crate::xmpp::{CloseFrame, StreamCondition};

/// Generates [`ListenerMetrics`] from a table of field, metric name and help text. The help text
/// also documents the getter.
macro_rules! listener_metrics {
    ($($(#[$doc:meta])* $list:ident { $($field:ident, $name:literal, $help:literal;)* })*) => {
        /// One listener's metrics since it was bound. The node exports them.
        #[derive(Debug, Default)]
        pub struct ListenerMetrics {
            $($(pub(crate) $field: AtomicU64,)*)*
            pub(crate) paused_nanos: AtomicU64,
            stream_errors: [AtomicU64; StreamCondition::VARIANTS.len()],
        }

        impl ListenerMetrics {
            $(
                $(#[$doc])*
                pub const $list: &[(&'static str, &'static str, fn(&Self) -> u64)] =
                    &[$(($name, $help, Self::$field)),*];
                $(
                    #[doc = $help]
                    #[must_use]
                    pub fn $field(&self) -> u64 {
                        self.$field.load(Ordering::Relaxed)
                    }
                )*
            )*
        }
    };
}

listener_metrics! {
    /// The name, help text and getter of each counter.
    COUNTERS {
        // Counted once the connection may negotiate.
        accepted, "connections_accepted", "Connections accepted";
        accept_errors, "accept_errors", "Connections that the system failed to accept";
        full, "accept_pauses",
            "Connections that had to wait because the connection limit was reached";
        proxy_refused, "proxy_headers_refused",
            "Connections without a valid PROXY protocol header on a port that requires one";
        auth_failures, "auth_failures", "Streams ended with not-authorized";
        refusals_delayed, "auth_failures_delayed",
            "Authentication failures whose reply was delayed after repeated failures from the same source";
        tls_handshake_failures, "tls_handshake_failures",
            "Connections that ended because TLS could not be negotiated";
        stanzas_in, "stanzas_in", "Stanzas read from components";
        bytes_in, "bytes_in", "Bytes read from components";
        stanzas_out, "stanzas_out", "Stanzas written to components";
        bytes_out, "bytes_out", "Bytes written to components";
        stanza_errors, "stanzas_invalid",
            "Stanzas that failed validation and were bounced";
        // Errors and results (contract V5), or the sender had disconnected.
        faults_unanswered, "stanzas_invalid_unanswered",
            "Stanzas that failed validation and could not be bounced";
        undelivered, "stanzas_undelivered",
            "Stanzas queued for a component when its connection ended";
    }
    /// The name, help text and getter of each gauge.
    GAUGES {
        // Excludes connections that wait for a slot.
        connections, "connections", "Open connections";
        components, "components", "Components connected to this node now";
        paused, "shaper_paused_connections",
            "Connections currently paused by the shaper";
    }
}

/// Increments a gauge until dropped.
pub(crate) struct Gauge<'a>(&'a AtomicU64);

// === impl ListenerMetrics ===

impl ListenerMetrics {
    /// Total time for which the shaper has paused connections (contract L3).
    #[must_use]
    pub fn paused_time(&self) -> Duration {
        Duration::from_nanos(self.paused_nanos.load(Ordering::Relaxed))
    }

    /// Streams that this listener ended with `condition`.
    #[must_use]
    pub fn stream_errors(&self, condition: StreamCondition) -> u64 {
        self.stream_errors[condition as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn add(count: &AtomicU64, amount: u64) {
        count.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn count_close(&self, frame: &CloseFrame) {
        let Some(error) = &frame.error else {
            return;
        };
        Self::add(&self.stream_errors[error.condition as usize], 1);
        if error.condition == StreamCondition::NotAuthorized {
            Self::add(&self.auth_failures, 1);
        }
    }
}

// === impl Gauge ===

impl<'a> Gauge<'a> {
    pub(crate) fn new(count: &'a AtomicU64) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Gauge<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
