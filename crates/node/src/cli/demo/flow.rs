//! One direction of the demo's traffic, and the check that each message arrives once and in order.

use std::collections::BTreeSet;
use std::fmt;
use std::fmt::Write as _;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The messages from one component to the other, with at most [`WINDOW`] in flight.
#[derive(Debug)]
pub(crate) struct MessageFlow {
    /// Domain of the sender.
    pub(crate) from: &'static str,
    /// Domain of the receiver.
    pub(crate) to: &'static str,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    /// No more messages are to be sent.
    stopped: bool,
    tracker: DeliveryTracker,
    last_arrival: Option<Instant>,
    longest_pause: Duration,
}

/// The maximum number of messages in flight.
const WINDOW: usize = 256;

impl MessageFlow {
    pub(crate) fn new(from: &'static str, to: &'static str) -> Self {
        Self {
            from,
            to,
            state: watch::Sender::default(),
        }
    }

    /// Waits for room in the window, and returns as many messages as fit. `None` once the flow is
    /// stopped.
    pub(crate) async fn next_messages(&self) -> Option<String> {
        self.wait_for(|state| state.stopped || state.tracker.open.len() < WINDOW)
            .await;
        let mut messages = None;
        self.state.send_modify(
            |State {
                 stopped, tracker, ..
             }| {
                let numbers = (tracker.open.len()..WINDOW).map(|_| tracker.send());
                messages = (!*stopped).then(|| self.messages(numbers));
            },
        );
        messages
    }

    /// Stops sending, which makes the count of sent messages final.
    pub(crate) fn stop(&self) {
        self.state.send_modify(|state| state.stopped = true);
    }

    /// Records the arrival of messages.
    pub(crate) fn arrived(&self, numbers: &[u64]) {
        if numbers.is_empty() {
            return;
        }
        self.state.send_modify(|state| {
            let now = Instant::now();
            let pause = now - state.last_arrival.replace(now).unwrap_or(now);
            state.longest_pause = state.longest_pause.max(pause);
            numbers
                .iter()
                .for_each(|&number| state.tracker.arrived(number))
        });
    }

    /// Records a bounce.
    pub(crate) fn bounced(&self, number: u64) {
        self.state
            .send_modify(|state| state.tracker.bounced(number));
    }

    /// Permits bounces, because a node is about to be killed.
    pub(crate) fn allow_bounces(&self) {
        self.state
            .send_modify(|state| state.tracker.may_bounce = true);
    }

    /// Records a fault.
    pub(crate) fn fault(&self, what: String) {
        self.state.send_modify(|state| state.tracker.fault(what));
    }

    /// Waits until every sent message has arrived or bounced, or a fault occurs.
    pub(crate) async fn drained(&self) {
        self.wait_for(|state| state.tracker.open.is_empty() || state.tracker.fault.is_some())
            .await;
    }

    /// Waits for the first fault.
    pub(crate) async fn failed(&self) -> String {
        self.wait_for(|state| state.tracker.fault.is_some()).await;
        self.result().err().unwrap_or_default()
    }

    /// The longest time between two arrivals.
    pub(crate) fn longest_pause(&self) -> Duration {
        self.state.borrow().longest_pause
    }

    /// The number of messages received.
    pub(crate) fn received(&self) -> u64 {
        self.state.borrow().tracker.arrived
    }

    /// A summary of the outcomes, or the fault.
    pub(crate) fn result(&self) -> Result<String, String> {
        let (tracker, Self { from, to, .. }) = (&self.state.borrow().tracker, self);
        match tracker.result() {
            Ok(()) => Ok(format!("{from} to {to}: {tracker}")),
            Err(fault) => Err(format!("{from} to {to}: {fault}")),
        }
    }

    async fn wait_for(&self, check: impl FnMut(&State) -> bool) {
        // Cannot fail: `self` holds the sender.
        drop(self.state.subscribe().wait_for(check).await);
    }

    fn messages(&self, numbers: impl Iterator<Item = u64>) -> String {
        let Self { from, to, .. } = self;
        let mut messages = String::new();
        for number in numbers {
            // Writing to a string cannot fail.
            let _ = write!(
                messages,
                "<message from='{from}' to='{to}' id='{number}'>\
                 <body>This is number {number} from one example to the other.</body></message>"
            );
        }
        messages
    }
}

/// Checks that each numbered message arrives once and in order, or bounces. Numbers start at 1.
#[derive(Debug, Default)]
struct DeliveryTracker {
    sent: u64,
    /// Messages that have neither arrived nor bounced.
    open: BTreeSet<u64>,
    arrived: u64,
    /// Highest number that has arrived.
    highest: u64,
    /// Messages that have bounced and not arrived.
    only_bounced: BTreeSet<u64>,
    bounces: u64,
    /// Until a node is killed, a bounce is a fault.
    may_bounce: bool,
    /// The first fault.
    fault: Option<String>,
}

impl DeliveryTracker {
    /// Allocates the number of the next message.
    fn send(&mut self) -> u64 {
        self.sent += 1;
        self.open.insert(self.sent);
        self.sent
    }

    /// Records the arrival of message `number`.
    fn arrived(&mut self, number: u64) {
        let is_expected = self.open.remove(&number) || self.only_bounced.remove(&number);
        if !is_expected || number <= self.highest {
            let highest = self.highest;
            self.fault(format!(
                "message {number} arrived again or late, after {highest}"
            ));
        }
        self.arrived += 1;
        self.highest = self.highest.max(number);
    }

    /// Records a bounce of message `number`.
    fn bounced(&mut self, number: u64) {
        if !self.may_bounce {
            self.fault(format!("message {number} bounced while all nodes ran"));
        }
        if self.only_bounced.contains(&number) {
            self.fault(format!("message {number} bounced twice"));
        }
        if self.open.remove(&number) {
            self.only_bounced.insert(number);
        }
        self.bounces += 1;
    }

    /// Records a fault, unless there already is one.
    fn fault(&mut self, what: String) {
        self.fault.get_or_insert(what);
    }

    /// Succeeds if some message arrived, every message has an outcome, and there was no fault.
    fn result(&self) -> Result<(), String> {
        match (&self.fault, self.open.len()) {
            (Some(fault), _) => Err(fault.clone()),
            (None, 0) if self.arrived == 0 => Err("no message arrived".to_owned()),
            (None, 0) => Ok(()),
            (None, lost) => Err(format!("{lost} of {} messages are missing", self.sent)),
        }
    }
}

impl fmt::Display for DeliveryTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (arrived, lost) = (self.arrived, self.open.len());
        let bounced = self.only_bounced.len() as u64;
        let both = self.bounces - bounced;
        writeln!(f, "{} messages", self.sent)?;
        writeln!(f, "{arrived:>10} delivered: each arrived once and in order")?;
        writeln!(
            f,
            "{both:>10} of those also bounced, because the killed node had not confirmed them"
        )?;
        writeln!(f, "{bounced:>10} bounced to their sender instead")?;
        writeln!(f, "{lost:>10} lost")
    }
}

#[cfg(test)]
mod tests {
    use super::{DeliveryTracker, *};

    /// The output of `future`, if it is ready immediately.
    fn now<T>(future: impl Future<Output = T>) -> Option<T> {
        futures::FutureExt::now_or_never(future)
    }

    #[test]
    fn at_most_a_window_is_in_flight_and_stop_ends_sending() {
        let flow = MessageFlow::new("a", "b");
        let count = |messages: Option<String>| messages.unwrap().matches("<message ").count();
        assert_eq!(now(flow.next_messages()).map(count), Some(WINDOW));
        assert_eq!(now(flow.next_messages()), None);
        assert_eq!(now(flow.drained()), None);
        flow.arrived(&[1, 2, 3]);
        assert_eq!(now(flow.next_messages()).map(count), Some(3));
        flow.arrived(&(4..=WINDOW as u64 + 3).collect::<Vec<u64>>());
        flow.stop();
        assert_eq!(now(flow.next_messages()), Some(None));
        assert_eq!(now(flow.drained()), Some(()));
        assert!(flow.result().unwrap().starts_with("a to b: 259 messages"));
    }

    #[test]
    fn a_fault_ends_the_wait() {
        let flow = MessageFlow::new("a", "b");
        assert!(now(flow.next_messages()).is_some());
        assert_eq!(now(flow.failed()), None);
        flow.fault("broken".to_owned());
        assert_eq!(now(flow.failed()), Some("a to b: broken".to_owned()));
        assert_eq!(now(flow.drained()), Some(()));
    }

    /// A negative number is a bounce, and 0 is the kill.
    fn tracker(events: &[i64]) -> DeliveryTracker {
        let mut tracker = DeliveryTracker::default();
        assert_eq!([(); 3].map(|()| tracker.send()), [1, 2, 3]);
        for event in events {
            match event {
                0 => tracker.may_bounce = true,
                1.. => tracker.arrived(event.unsigned_abs()),
                _ => tracker.bounced(event.unsigned_abs()),
            }
        }
        tracker
    }

    #[test]
    fn contract_d1_d2_only_once_and_in_order_or_a_bounce_after_the_kill_is_right() {
        assert_eq!(tracker(&[1, 2, 3]).result(), Ok(()));
        for (events, fault) in [
            (&[1, 2][..], "1 of 3 messages are missing"),
            (&[1, 3, 2], "message 2 arrived again or late, after 3"),
            (&[1, 2, 2, 3], "message 2 arrived again or late, after 2"),
            (&[1, -2, 3], "message 2 bounced while all nodes ran"),
            (&[1, 0, -2, -2, 3], "message 2 bounced twice"),
        ] {
            assert_eq!(tracker(events).result(), Err(fault.to_owned()));
        }
    }

    #[test]
    fn the_summary_counts_each_outcome() {
        let tracker = tracker(&[1, 0, -1, -2, 2, -3]);
        assert_eq!(tracker.result(), Ok(()));
        let text = tracker.to_string();
        let counts = text.lines().flat_map(|it| it.split_whitespace().next());
        assert_eq!(counts.collect::<Vec<_>>(), ["3", "2", "2", "1", "0"]);
    }
}
