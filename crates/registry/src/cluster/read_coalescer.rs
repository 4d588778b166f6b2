//! Coalesces concurrent quorum reads into one request.

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant, sleep_until};
use tonic::Status;

use super::core::Core;
use super::leader_requests::SubmitError;
use crate::tasks::BackgroundTasks;

/// No majority of the cluster can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no cluster quorum")]
pub struct NoQuorum;

/// Minimum time between two quorum reads for routing. Components that keep sending to unknown
/// domains cost at most 200 reads per second and node.
pub(crate) const MIN_CONFIRM_INTERVAL: Duration = Duration::from_millis(5);

/// After a read for so many callers, the next one starts no sooner than [`CROWDED_INTERVAL`]. They
/// wait for each other anyway, and then share fewer reads.
const CROWD: usize = 12;
const CROWDED_INTERVAL: Duration = Duration::from_millis(1);

/// Shares one expensive read among concurrent callers, at a bounded rate. A caller that arrives
/// during a read waits for the next one, because the running read may predate what the caller has
/// seen.
#[derive(Debug)]
pub(crate) struct ReadCoalescer<T> {
    waiters: mpsc::UnboundedSender<oneshot::Sender<T>>,
}

impl<T> Clone for ReadCoalescer<T> {
    fn clone(&self) -> Self {
        Self {
            waiters: self.waiters.clone(),
        }
    }
}

impl<T: Clone + Send + 'static> ReadCoalescer<T> {
    /// Spawns a task that calls `read` on demand, at most once per `min_interval`. `read` must
    /// finish in bounded time, which bounds the number of waiters.
    pub(crate) fn new<A, F>(mut read: A, min_interval: Duration, tasks: &BackgroundTasks) -> Self
    where
        A: FnMut() -> F + Send + 'static,
        F: Future<Output = T> + Send,
    {
        let (waiters, mut queue) = mpsc::unbounded_channel::<oneshot::Sender<T>>();
        tasks.spawn(async move {
            let mut next = Instant::now();
            while let Some(first) = queue.recv().await {
                // Even an expired timer can wait for the next millisecond.
                if next > Instant::now() {
                    sleep_until(next).await;
                }
                let mut batch = vec![first];
                while let Ok(next) = queue.try_recv() {
                    batch.push(next);
                }
                let interval = match batch.len() < CROWD {
                    true => min_interval,
                    false => min_interval.max(CROWDED_INTERVAL),
                };
                next = Instant::now() + interval;
                let result = read().await;
                for waiter in batch {
                    let _ = waiter.send(result.clone());
                }
            }
        });
        Self { waiters }
    }

    /// The result of a read that starts after this call. `None` once the task has ended.
    pub(crate) async fn read(&self) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.waiters.send(sender).ok()?;
        receiver.await.ok()
    }
}

impl ReadCoalescer<Result<u64, NoQuorum>> {
    /// Like [`Self::read`], but returns `NoQuorum` once the task has ended.
    pub(crate) async fn confirm(&self) -> Result<u64, NoQuorum> {
        self.read().await.unwrap_or(Err(NoQuorum))
    }
}

/// Quorum reads: each waits until the local table reflects all earlier commits.
pub(crate) fn quorum_reads(
    core: &Core,
    min_interval: Duration,
) -> ReadCoalescer<Result<u64, NoQuorum>> {
    let shared = core.clone();
    let read = move || {
        let core = shared.clone();
        async move {
            let deadline = Instant::now() + core.config.timings.confirm;
            core.read_index(deadline)
                .await
                .map_err(|_: SubmitError| NoQuorum)
        }
    };
    ReadCoalescer::new(read, min_interval, &core.tasks)
}

/// Read indexes of this node as leader: each confirms its leadership.
pub(crate) fn proof_of_leadership(core: &Core) -> ReadCoalescer<Result<u64, Status>> {
    let shared = core.clone();
    let read = move || {
        let core = shared.clone();
        async move { core.read_index_local(core.config.timings.confirm).await }
    };
    ReadCoalescer::new(read, Duration::ZERO, &core.tasks)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn contract_r7_a_flood_of_reads_costs_a_bounded_number_of_rounds() {
        const READERS: u64 = 100;
        const EACH: u64 = 50;
        let rounds = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&rounds);
        let read = move || {
            let round = counted.fetch_add(1, Ordering::Relaxed);
            async move { round }
        };
        let start = Instant::now();
        let tasks = BackgroundTasks::default();
        let coalescer = ReadCoalescer::new(read, MIN_CONFIRM_INTERVAL, &tasks);
        coalescer.read().await.unwrap();
        assert_eq!(start.elapsed(), Duration::ZERO, "the first does not wait");

        let readers = (0..READERS).map(|_| {
            let coalescer = coalescer.clone();
            tokio::spawn(async move {
                for _ in 0..EACH {
                    let begun = rounds_so_far(&coalescer).await;
                    assert!(
                        rounds_so_far(&coalescer).await > begun,
                        "an answer of before"
                    );
                }
            })
        });
        for reader in readers.collect::<Vec<_>>() {
            reader.await.unwrap();
        }
        let intervals = start.elapsed().as_millis() / MIN_CONFIRM_INTERVAL.as_millis();
        let rounds = rounds.load(Ordering::Relaxed);
        assert!(
            u128::from(rounds) <= intervals + 2,
            "{rounds} in {intervals}"
        );
        assert!(rounds <= 2 * EACH + 2, "{rounds} rounds were not shared");
        tasks.end().await;
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_crowd_delays_the_next_read() {
        let tasks = BackgroundTasks::default();
        let coalescer = ReadCoalescer::new(|| async {}, Duration::ZERO, &tasks);
        for (callers, delay) in [(CROWD - 1, Duration::ZERO), (CROWD, CROWDED_INTERVAL)] {
            let start = Instant::now();
            futures::future::join_all((0..callers).map(|_| coalescer.read())).await;
            coalescer.read().await.unwrap();
            assert_eq!(start.elapsed(), delay, "{callers} callers");
        }
        tasks.end().await;
    }

    async fn rounds_so_far(coalescer: &ReadCoalescer<u64>) -> u64 {
        coalescer.read().await.unwrap()
    }
}
