//! Hands out the turns of flow rule 5, in which senders continue their bursts while memory is short.
//!
//! The newest burst goes first, and a sender that has just completed some has a head start.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::flow::{Budget, FREE_BYTES, HEAD_START, MAX_HEAD_START, TURN_LENGTH, TURNS};

/// The senders of a node that wait for a turn. It is part of an exported type that is unwind safe.
#[derive(Debug)]
pub(crate) struct Turns(AssertUnwindSafe<Mutex<TurnQueue<oneshot::Sender<Turn>>>>);

/// The right to continue a burst. It is closed when its time is up, and dropped to end it early.
type Turn = oneshot::Sender<()>;

/// One connection's progress through its input.
#[derive(Debug)]
pub(crate) struct Burst {
    /// The bytes read since the connection last had to wait for input.
    bytes: usize,
    /// The sender with the latest goes first.
    rank: Instant,
    turn: Option<Turn>,
}

#[derive(Debug)]
struct TurnQueue<T> {
    /// By rank, and by arrival.
    waiting: BTreeMap<(Instant, u64), T>,
    arrivals: u64,
    /// How many tasks hand out turns.
    tasks: usize,
    was_latest: bool,
}

// === impl Burst ===

impl Burst {
    pub(crate) fn new() -> Self {
        Self {
            bytes: 0,
            rank: Instant::now() + HEAD_START,
            turn: None,
        }
    }

    pub(crate) fn note_read(&mut self, bytes: usize) {
        let before = self.bytes;
        self.bytes = before.saturating_add(bytes);
        if before < FREE_BYTES && self.bytes >= FREE_BYTES {
            self.rank = self.rank.max(Instant::now());
        }
    }

    /// Notes that no more input has arrived. The burst `is_complete` unless it ends within a stanza,
    /// which says nothing about the receiver.
    pub(crate) fn end(&mut self, is_complete: bool) {
        if self.bytes > 0 && is_complete {
            let now = Instant::now();
            self.rank = (self.rank.max(now) + HEAD_START).min(now + MAX_HEAD_START);
        }
        (self.bytes, self.turn) = (0, None);
    }

    /// Whether the input must wait for [`Self::take_turn`].
    #[inline]
    pub(crate) fn needs_turn(&self, budget: Budget) -> bool {
        budget.needs_turn(self.bytes) && self.turn.as_ref().is_none_or(Turn::is_closed)
    }

    /// Waits for a turn. Cancel safe.
    pub(crate) async fn take_turn(&mut self, turns: &Arc<Turns>) {
        let (waiter, turn) = oneshot::channel();
        if turns.0.lock().push(self.rank, waiter) {
            tokio::spawn(hand_out_turns(Arc::clone(turns)));
        }
        self.turn = turn.await.ok();
    }
}

/// Gives one turn after another, until nobody waits.
async fn hand_out_turns(turns: Arc<Turns>) {
    let next = || turns.0.lock().pop();
    while let Some(waiter) = next() {
        let (turn, dropped) = oneshot::channel();
        if waiter.send(turn).is_ok() {
            let _over = timeout(TURN_LENGTH, dropped).await;
        }
    }
}

impl Default for Turns {
    fn default() -> Self {
        Self(AssertUnwindSafe(Mutex::new(TurnQueue::new())))
    }
}

// === impl TurnQueue ===

impl<T> TurnQueue<T> {
    const fn new() -> Self {
        Self {
            waiting: BTreeMap::new(),
            arrivals: 0,
            tasks: 0,
            was_latest: false,
        }
    }

    /// True if the caller must start a task that calls [`Self::pop`] until that returns `None`.
    fn push(&mut self, rank: Instant, waiter: T) -> bool {
        self.arrivals += 1;
        self.waiting.insert((rank, self.arrivals), waiter);
        let needs_task = self.tasks < TURNS;
        self.tasks += usize::from(needs_task);
        needs_task
    }

    /// Alternates between the latest and the earliest, so that no sender starves.
    fn pop(&mut self) -> Option<T> {
        self.was_latest = !self.was_latest;
        let next = match self.was_latest {
            true => self.waiting.pop_last(),
            false => self.waiting.pop_first(),
        };
        self.tasks -= usize::from(next.is_none());
        next.map(|(_, waiter)| waiter)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    #[test]
    fn contract_d4_the_latest_and_the_earliest_sender_each_wait_for_one_other_at_most() {
        for seed in 0..100 {
            let (mut rng, start) = (fastrand::Rng::with_seed(seed), Instant::now());
            let (mut queue, mut waiting, mut tasks) = (TurnQueue::new(), Vec::new(), 0);
            for _ in 0..500 {
                for _ in 0..rng.usize(..5) {
                    let at = start + Duration::from_millis(rng.u64(..1000));
                    tasks += usize::from(queue.push(at, at));
                    waiting.push(at);
                }
                assert!(tasks <= TURNS && (tasks > 0 || waiting.is_empty()));
                waiting.sort_unstable();
                if waiting.len() >= 2 {
                    let mut served = [queue.pop(), queue.pop()];
                    served.sort_unstable();
                    assert_eq!(served, [Some(waiting.remove(0)), waiting.pop()]);
                } else if tasks > 0 {
                    tasks -= usize::from(waiting.is_empty());
                    assert_eq!(queue.pop(), waiting.pop(), "seed {seed}");
                }
            }
        }
    }

    fn full() -> Budget {
        Budget {
            held: 1,
            ..Budget::default()
        }
    }

    fn begin(burst: &mut Burst) {
        burst.note_read(FREE_BYTES - 1);
        assert!(!burst.needs_turn(full()));
        burst.note_read(1);
        assert!(burst.needs_turn(full()));
    }

    #[tokio::test(start_paused = true)]
    async fn contract_d4_a_healthy_sender_goes_before_one_that_has_only_filled_socket_buffers() {
        let (mut healthy, mut stalling) = (Burst::new(), Burst::new());
        sleep(MAX_HEAD_START).await;
        for _ in 0..100 {
            begin(&mut healthy);
            healthy.end(true);
        }
        sleep(HEAD_START / 2).await;
        // Two long stanzas arrive in pieces.
        for is_complete in [false, false, false, true].repeat(2) {
            begin(&mut stalling);
            stalling.end(is_complete);
        }
        assert!(healthy.rank > stalling.rank);
        sleep(MAX_HEAD_START).await;
        begin(&mut stalling);
        assert!(healthy.rank < stalling.rank, "the head start runs out");
    }

    #[tokio::test(start_paused = true)]
    async fn contract_d4_healthy_senders_pass_thousands_that_stall() {
        let turns = Arc::new(Turns::default());
        let mut bursts: Vec<_> = (0..6002).map(|_| Burst::new()).collect();
        let (mut busy, mut quiet) = (bursts.remove(3000), bursts.remove(3000));
        sleep(HEAD_START * 2).await;
        busy.note_read(1);
        busy.end(true);
        let mut stalled = Vec::new();
        for (index, mut burst) in bursts.into_iter().enumerate() {
            if index == 3000 {
                begin(&mut busy);
                sleep(TURN_LENGTH).await;
            }
            begin(&mut burst);
            let turns = Arc::clone(&turns);
            stalled.push(tokio::spawn(async move {
                burst.take_turn(&turns).await;
                sleep(TURN_LENGTH * 1000).await;
            }));
        }
        sleep(TURN_LENGTH).await;
        begin(&mut quiet);
        for healthy in [&mut busy, &mut quiet] {
            for _ in 0..20 {
                let began = Instant::now();
                healthy.take_turn(&turns).await;
                assert!(began.elapsed() <= TURN_LENGTH && !healthy.needs_turn(full()));
                sleep(TURN_LENGTH + Duration::from_millis(1)).await;
                assert!(healthy.needs_turn(full()));
            }
        }
        for task in stalled {
            task.await.unwrap();
        }
        assert_eq!(turns.0.lock().tasks, 0);
    }
}
