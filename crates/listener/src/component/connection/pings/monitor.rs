//! Samples an instance's silence, and decides when it is hung.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{LastCheck, Pings};
use crate::component::registrar::Registrar;
use crate::meter::{CommandProgress, PingStanding};
use crate::outbox::Outbox;
use crate::timers::{LAST_REPLY_TIMEOUT, SURVEY_INTERVAL};
use crate::wire::StanzaAcks;
use crate::xmpp::Component;

/// The range of the time between two samples.
const TICK: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(200));
/// A resumable client may stop reading its component when so many bytes await the node's
/// acknowledgement.
const CLIENT_WINDOW: u64 = 1024 * 1024;
/// It stops waiting when it has not read for this long. A shorter pause is ordinary routing.
const LAST_REPLY_BLOCKED: Duration = Duration::from_secs(2);

impl Pings {
    /// Returns when the instance must be ended. Must run in the reader's task, so that it sees the
    /// reader only while that waits.
    pub(in crate::component::connection) async fn until_hung(
        &self,
        registrar: &impl Registrar,
        component: &Component,
        outbox: &Outbox,
        acks: Option<&StanzaAcks>,
        mut reloads: watch::Receiver<()>,
    ) {
        let mut survey_at = Instant::now();
        let (mut input, mut bytes_in) = (UnacknowledgedInput::default(), 0);
        let (line, mut arrived, mut delivered) = (&outbox.meter().line, 0, 0);
        loop {
            if self.state.lock().is_idle {
                self.sleep_while_idle(registrar, component, &mut reloads)
                    .await;
                survey_at = Instant::now();
            }
            let tick = (self.state.lock().policy.timeout / 10).clamp(TICK.0, TICK.1);
            sleep(tick).await;
            let before = std::mem::replace(&mut bytes_in, outbox.meter().counts().bytes_in);
            let is_blocked = outbox.is_reader_busy()
                || acks.is_some_and(|it| input.note(it.input_counts(), bytes_in) >= CLIENT_WINDOW);
            // Input that completes no element may be the start of a TLS record.
            let is_sending = std::mem::replace(&mut arrived, line.input()) < arrived
                && (line.is_within_element() || bytes_in == before);
            let is_receiving = std::mem::replace(&mut delivered, line.delivered()) < delivered;
            if survey_at <= Instant::now() {
                survey_at = Instant::now() + SURVEY_INTERVAL;
                self.survey(registrar, component);
            }
            let options = outbox.instance_options();
            // The pings for a command that has yet to connect wait in its connector.
            let is_absent = matches!(
                outbox.meter().command_progress(),
                CommandProgress::Waiting | CommandProgress::Started
            );
            let (standing, stall, is_hung) = self.change(|state| {
                let (policy, now) = (&mut state.policy, Instant::now());
                policy.surroundings.needs_replacement = options.needs_replacement;
                if bytes_in == before && !is_blocked && !is_sending {
                    policy.note_pause(now);
                }
                state.blocked_for = match is_blocked {
                    true => state.blocked_for + tick,
                    false => Duration::ZERO,
                };
                let is_wanted = policy.surroundings.calls_for_pings();
                let timeout = options.ping_timeout.filter(|_| is_wanted);
                state.is_off = timeout.is_none();
                let Some(timeout) = timeout else {
                    state.is_idle = true;
                    self.unconfirmed.set_enabled(false);
                    return (PingStanding::Unknown, Duration::ZERO, false);
                };
                let mut name = self.name.lock();
                policy.timeout = name.timeout(timeout);
                if !is_blocked {
                    let counts =
                        policy.has_replied() || !(policy.surroundings.runs_command && is_absent);
                    policy.add_silence(tick * u32::from(counts), state.position, now);
                    if is_sending {
                        policy.note_partial_input();
                    }
                    if is_receiving {
                        policy.note_delivered(delivered.saturating_sub(state.other_bytes));
                    }
                    state.is_idle = !policy.needs_samples(state.position, name.has_replied, now);
                }
                state.is_hung = name.has_replied && policy.is_stuck();
                if state.is_hung {
                    name.note_hang(now);
                }
                (policy.standing(), policy.stall(), state.is_hung)
            });
            outbox.meter().set_ping_standing(standing);
            outbox.meter().set_stall(stall);
            if is_hung {
                return;
            }
        }
    }

    /// Waits until the instance is sent something or replies, or its surroundings may have changed.
    async fn sleep_while_idle(
        &self,
        registrar: &impl Registrar,
        component: &Component,
        reloads: &mut watch::Receiver<()>,
    ) {
        let has_sibling = self.state.lock().policy.surroundings.has_sibling;
        tokio::select! {
            biased;
            () = self.activity.notified() => {}
            () = registrar.until_several_instances(component, !has_sibling) => {}
            Ok(()) = reloads.changed() => {}
        }
        let mut state = self.lock();
        state.is_idle = false;
        // The delay of a first ping starts now, as it would have after samples.
        state.policy.note_pause(Instant::now());
    }

    /// Finds out whether the instance has a sibling, and whether one has replied on another node.
    fn survey(&self, registrar: &impl Registrar, component: &Component) {
        let has_sibling = registrar.has_several_instances(component);
        let is_suspect = {
            let policy = &mut self.lock().policy;
            policy.surroundings.has_sibling = has_sibling;
            policy.is_suspect()
        };
        let is_unknown = !self.name.lock().has_replied;
        if has_sibling
            && is_suspect
            && is_unknown
            && registrar.has_instance_with(component, PingStanding::Replying)
        {
            self.name.lock().has_replied = true;
        }
    }

    /// Waits for one more reply, which tells a busy instance from a hung one. The next node cannot
    /// bounce what this one has written.
    ///
    /// An instance that cannot resume must also catch up. Once its socket is closed, its next write
    /// fails, and it does not read on.
    pub(in crate::component::connection) async fn check_once_more(&self, is_resumable: bool) {
        let (began, sent) = (Instant::now(), self.lock().position.stanzas);
        self.change(|state| state.policy.is_urgent = state.policy.has_replied());
        let is_waiting = || {
            let state = self.state.lock();
            let awaits_reply = state
                .policy
                .scheduler
                .replied_at
                .is_some_and(|at| at < began);
            let policy = &state.policy;
            let has_backlog = policy.scheduler.confirmed.stanzas < sent.min(state.position.stanzas)
                || policy.is_behind(Instant::now());
            let must_catch_up = !is_resumable && policy.has_replied() && has_backlog;
            (awaits_reply || must_catch_up)
                && !state.is_off
                && state.blocked_for < LAST_REPLY_BLOCKED
        };
        let replied = async {
            while is_waiting() {
                sleep(TICK.0).await;
            }
        };
        let result = match timeout(LAST_REPLY_TIMEOUT, replied).await {
            Ok(()) => LastCheck::Passed,
            Err(_) => LastCheck::Failed {
                can_resume: is_resumable,
            },
        };
        self.state.lock().last_check = Some(result);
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
    use std::sync::Arc;

    use super::*;
    use crate::component::connection::pings::PingKey;
    use crate::settings::OutboxLimits;

    #[tokio::test(start_paused = true)]
    async fn contract_b6_a_reader_that_is_busy_for_a_moment_does_not_skip_the_last_check() {
        let component = Component {
            domain: "gw.test".parse().unwrap(),
            is_subdomain: false,
            hidden: false,
        };
        let (key, outbox) = (PingKey::random(), Outbox::new(OutboxLimits::default()));
        for (blocked_for, passes) in [(TICK.1, false), (LAST_REPLY_BLOCKED, true)] {
            let (around, name) = ((false, false), Arc::default());
            let pings = Pings::new(&component, &[], key, Duration::MAX, around, name, &outbox);
            pings.note_responsive();
            sleep(TICK.1).await;
            pings.lock().blocked_for = blocked_for;
            pings.check_once_more(true).await;
            let has_passed = pings.lock().last_check == Some(LastCheck::Passed);
            assert_eq!(has_passed, passes, "{blocked_for:?}");
        }
    }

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
