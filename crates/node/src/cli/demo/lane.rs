use std::fmt::Write as _;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::tally::Tally;

/// Messages from one component to the other, at most [`WINDOW`] of them under way.
#[derive(Debug)]
pub(crate) struct Lane {
    /// Domain of the sender.
    pub(crate) from: &'static str,
    /// Domain of the receiver.
    pub(crate) to: &'static str,
    state: Mutex<State>,
    /// The state has changed.
    progress: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// No more messages are to be sent.
    stopped: bool,
    tally: Tally,
    last_arrival: Option<Instant>,
    longest_pause: Duration,
}

/// How many messages may be under way.
const WINDOW: usize = 256;

impl Lane {
    /// Nothing sent yet.
    pub(crate) fn new(from: &'static str, to: &'static str) -> Self {
        Self {
            from,
            to,
            state: Mutex::default(),
            progress: Notify::new(),
        }
    }

    /// The next messages to send, as many as the window has room for; waits for room. `None` once
    /// the lane is stopped.
    pub(crate) async fn next_messages(&self) -> Option<String> {
        self.wait_for(|state| {
            if state.stopped {
                return Some(None);
            }
            let room = WINDOW - state.tally.open();
            (room > 0).then(|| Some(self.messages((0..room).map(|_| state.tally.send()))))
        })
        .await
    }

    /// Sends no more: what is counted as sent from here on is final.
    pub(crate) fn stop(&self) {
        self.change(|state| state.stopped = true);
    }

    /// Notes the arrival of messages.
    pub(crate) fn arrived(&self, numbers: &[u64]) {
        if numbers.is_empty() {
            return;
        }
        self.change(|state| {
            let now = Instant::now();
            let pause = now - state.last_arrival.replace(now).unwrap_or(now);
            state.longest_pause = state.longest_pause.max(pause);
            numbers
                .iter()
                .for_each(|&number| state.tally.arrived(number))
        });
    }

    /// Notes that a message came back as an error.
    pub(crate) fn bounced(&self, number: u64) {
        self.change(|state| state.tally.bounced(number));
    }

    /// A node is about to be killed.
    pub(crate) fn allow_bounces(&self) {
        self.change(|state| state.tally.allow_bounces());
    }

    /// Notes that something went wrong.
    pub(crate) fn fault(&self, what: String) {
        self.change(|state| state.tally.fault(what));
    }

    /// Ready when everything sent has arrived or bounced, or something has gone wrong.
    pub(crate) async fn drained(&self) {
        self.wait_for(|state| {
            (state.tally.open() == 0 || state.tally.first_fault().is_some()).then_some(())
        })
        .await;
    }

    /// Ready when something has gone wrong.
    pub(crate) async fn failed(&self) -> String {
        let fault = self.wait_for(|state| state.tally.first_fault().map(str::to_owned));
        format!("{} to {}: {}", self.from, self.to, fault.await)
    }

    /// The longest time between two arrivals.
    pub(crate) fn longest_pause(&self) -> Duration {
        self.state.lock().longest_pause
    }

    /// How many arrived.
    pub(crate) fn received(&self) -> u64 {
        self.state.lock().tally.received()
    }

    /// What became of the messages, or what went wrong.
    pub(crate) fn verdict(&self) -> Result<String, String> {
        let (tally, Self { from, to, .. }) = (&self.state.lock().tally, self);
        match tally.verdict() {
            Ok(()) => Ok(format!("{from} to {to}: {tally}")),
            Err(fault) => Err(format!("{from} to {to}: {fault}")),
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.progress.notify_waiters();
    }

    /// Waits until `look` sees in the state what it looks for.
    async fn wait_for<T>(&self, mut look: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            // Made before the look: a change right after it is not missed.
            let progress = self.progress.notified();
            if let Some(seen) = look(&mut self.state.lock()) {
                return seen;
            }
            progress.await;
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// What `future` gives without waiting.
    fn now<T>(future: impl Future<Output = T>) -> Option<T> {
        futures::FutureExt::now_or_never(future)
    }

    #[test]
    fn at_most_a_window_is_under_way_and_nothing_follows_a_stop() {
        let lane = Lane::new("a", "b");
        let count = |messages: Option<String>| messages.unwrap().matches("<message ").count();
        assert_eq!(now(lane.next_messages()).map(count), Some(WINDOW));
        assert_eq!(now(lane.next_messages()), None);
        assert_eq!(now(lane.drained()), None);
        lane.arrived(&[1, 2, 3]);
        assert_eq!(now(lane.next_messages()).map(count), Some(3));
        lane.arrived(&(4..=WINDOW as u64 + 3).collect::<Vec<u64>>());
        lane.stop();
        assert_eq!(now(lane.next_messages()), Some(None));
        assert_eq!(now(lane.drained()), Some(()));
        assert!(lane.verdict().unwrap().starts_with("a to b: 259 messages"));
    }

    #[test]
    fn a_fault_ends_the_wait() {
        let lane = Lane::new("a", "b");
        assert!(now(lane.next_messages()).is_some());
        assert_eq!(now(lane.failed()), None);
        lane.fault("broken".to_owned());
        assert_eq!(now(lane.failed()), Some("a to b: broken".to_owned()));
        assert_eq!(now(lane.drained()), Some(()));
    }
}
