//! Lets the logins that are under way share a log entry, which costs as much as several of them.

use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::Instant;

/// So many turns of the scheduler without a request end the wait.
const QUIET_TURNS: u32 = 4;
/// Bounds the delay on a busy node, whose turns are long.
const MAX_DELAY: Duration = Duration::from_millis(5);

/// Runs the other tasks for as long as they add to the count of `requests`. An idle node does not wait.
pub(super) async fn await_lull(requests: impl Fn() -> u64) {
    let (began, mut seen, mut quiet_turns) = (Instant::now(), requests(), 0);
    while quiet_turns < QUIET_TURNS && began.elapsed() < MAX_DELAY {
        yield_now().await;
        let before = std::mem::replace(&mut seen, requests());
        quiet_turns = if seen == before { quiet_turns + 1 } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// The requests that are made before the wait ends, of `count` with `gap` between them.
    async fn gathered(count: u64, gap: Duration) -> u64 {
        let requests = Cell::new(0);
        let requesting = async {
            for _ in 0..count {
                requests.set(requests.get() + 1);
                tokio::time::advance(gap).await;
            }
        };
        let waiting = async {
            await_lull(|| requests.get()).await;
            requests.get()
        };
        tokio::join!(waiting, requesting).0
    }

    #[tokio::test(start_paused = true)]
    async fn it_waits_while_requests_come_but_only_briefly() {
        let began = Instant::now();
        assert_eq!(gathered(50, Duration::ZERO).await, 50);
        assert_eq!(began.elapsed(), Duration::ZERO);
        let of_a_trickle = gathered(50, MAX_DELAY / 10).await;
        assert!((9..=12).contains(&of_a_trickle), "{of_a_trickle}");
    }
}
