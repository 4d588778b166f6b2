//! Measures for how long an instance has not replied while the node was listening.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Pings;
use crate::outbox::Outbox;
use crate::wire::StanzaAcks;

/// The range of the time between two samples.
const TICK: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(200));
/// A resumable client may stop reading its component when so many bytes await the node's acknowledgement.
const CLIENT_WINDOW: u64 = 1024 * 1024;
/// How long a stopping node waits for a last reply. The recommended `ping_timeout` of 10 s ends the wait sooner.
const LAST_REPLY: Duration = Duration::from_secs(12);

impl Pings {
    /// Returns when the instance is hung. Must run in the reader's task, so that it sees the reader only while that waits.
    pub(in crate::component::connection) async fn until_hung(
        &self,
        outbox: &Outbox,
        acks: Option<&StanzaAcks>,
    ) {
        let (mut input, mut bytes_in) = (UnacknowledgedInput::default(), 0);
        loop {
            let tick = (self.state.lock().policy.timeout / 10).clamp(TICK.0, TICK.1);
            sleep(tick).await;
            let before = std::mem::replace(&mut bytes_in, outbox.meter().counts().bytes_in);
            let is_blocked = !self.is_reader_idle.load(Ordering::Relaxed)
                || acks.is_some_and(|it| input.note(it.input_counts(), bytes_in) >= CLIENT_WINDOW);
            let timeout = outbox.instance_options().ping_timeout;
            let is_hung = self.change(|state| {
                if bytes_in == before && !is_blocked {
                    state.policy.note_pause(Instant::now());
                }
                // A reload does not cancel the first ping, so that the instance is judged once pings are on again.
                state.is_off = timeout.is_none() && state.policy.scheduler.sent() > 0;
                state.is_blocked = is_blocked;
                let Some(timeout) = timeout else {
                    self.unconfirmed.set_enabled(false);
                    return false;
                };
                state.policy.timeout = timeout;
                if !is_blocked {
                    state.policy.listened(tick, Instant::now());
                }
                state.policy.is_hung()
            });
            if is_hung {
                return;
            }
        }
    }

    /// Waits for one more reply, which tells a busy instance from a hung one. The next node cannot bounce what this one
    /// has written.
    pub(in crate::component::connection) async fn check_once_more(&self) {
        let began = Instant::now();
        self.change(|state| state.policy.is_urgent = state.policy.scheduler.replied_at.is_some());
        let is_waiting = || {
            let state = self.state.lock();
            let has_no_news = state
                .policy
                .scheduler
                .replied_at
                .is_some_and(|at| at < began);
            has_no_news && !state.is_off && !state.is_blocked
        };
        let replied = async {
            while is_waiting() {
                sleep(TICK.0).await;
            }
        };
        let has_passed = timeout(LAST_REPLY, replied).await.is_ok();
        self.state.lock().is_excused = has_passed;
    }
}

/// Estimates how many bytes of a resumable client the node has not acknowledged.
#[derive(Default)]
struct UnacknowledgedInput {
    /// Stanza counts that are not acknowledged, each with the bytes that had been read by then.
    samples: VecDeque<(u32, u64)>,
    acknowledged_bytes: u64,
}

impl UnacknowledgedInput {
    /// Takes the result of [`StanzaAcks::input_counts`] after `bytes` of input.
    fn note(&mut self, (requested, acknowledged): (u32, u32), bytes: u64) -> u64 {
        if self.samples.back().is_none_or(|it| it.0 != requested) {
            self.samples.push_back((requested, bytes));
        }
        let is_acknowledged = |it: &mut (u32, u64)| acknowledged.wrapping_sub(it.0) <= u32::MAX / 2;
        while let Some((_, bytes)) = self.samples.pop_front_if(is_acknowledged) {
            self.acknowledged_bytes = bytes;
        }
        let newest = self.samples.back();
        newest.map_or(0, |(_, bytes)| bytes - self.acknowledged_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unacknowledged_input_is_counted_across_the_wrap() {
        let mut input = UnacknowledgedInput::default();
        assert_eq!(input.note((u32::MAX, u32::MAX), 100), 0);
        assert_eq!(input.note((4, u32::MAX), 500), 400);
        assert_eq!(input.note((9, 3), 800), 700);
        assert_eq!(input.note((9, 4), 820), 300);
        assert_eq!(input.note((9, 9), 840), 0);
    }
}
