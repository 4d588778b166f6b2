use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant, sleep_until};
use tonic::Status;

use super::core::Core;
use super::leader_requests::SubmitError;
use crate::tasks::Tasks;

/// No majority of the cluster can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no cluster quorum")]
pub struct NoQuorum;

/// Time from one confirmation of the table to the next at least: components that send to unknown
/// domains all the time cost the cluster 200 rounds a second for each node, and no more.
const TABLE_SPACING: Duration = Duration::from_millis(5);

/// Lets many ask a costly question at once and asks it once: who arrives while it is being asked
/// waits for the next answer, since the one under way may not reflect what they know. However many
/// ask, the question is asked so often and no more.
#[derive(Debug)]
pub(crate) struct ReadGate<T> {
    waiters: mpsc::UnboundedSender<oneshot::Sender<T>>,
}

impl<T> Clone for ReadGate<T> {
    fn clone(&self) -> Self {
        Self {
            waiters: self.waiters.clone(),
        }
    }
}

impl<T: Clone + Send + 'static> ReadGate<T> {
    /// Asks every `spacing` at most, as one of `tasks`; after a pause at once. `ask` must end in bounded
    /// time: that bounds how many can wait.
    pub(crate) fn new<A, F>(mut ask: A, spacing: Duration, tasks: &Tasks) -> Self
    where
        A: FnMut() -> F + Send + 'static,
        F: Future<Output = T> + Send,
    {
        let (waiters, mut queue) = mpsc::unbounded_channel::<oneshot::Sender<T>>();
        tasks.spawn(async move {
            let mut next = Instant::now();
            while let Some(first) = queue.recv().await {
                sleep_until(next).await;
                next = Instant::now() + spacing;
                let mut asking = vec![first];
                while let Ok(next) = queue.try_recv() {
                    asking.push(next);
                }
                let answer = ask().await;
                for waiter in asking {
                    let _ = waiter.send(answer.clone());
                }
            }
        });
        Self { waiters }
    }

    /// The answer to a question asked from now on; none after the task has ended.
    pub(crate) async fn ask(&self) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        self.waiters.send(answer).ok()?;
        answered.await.ok()
    }
}

impl ReadGate<Result<u64, NoQuorum>> {
    /// As [`Self::ask`]; after the end of the task there is no quorum.
    pub(crate) async fn confirm(&self) -> Result<u64, NoQuorum> {
        self.ask().await.unwrap_or(Err(NoQuorum))
    }
}

/// Confirms that this node's table has everything that was committed before.
pub(crate) fn confirmation(core: &Core) -> ReadGate<Result<u64, NoQuorum>> {
    let asker = core.clone();
    let ask = move || {
        let core = asker.clone();
        async move {
            let deadline = Instant::now() + core.config.timings.confirm;
            core.read_index(deadline)
                .await
                .map_err(|_: SubmitError| NoQuorum)
        }
    };
    ReadGate::new(ask, TABLE_SPACING, &core.tasks)
}

/// Proves that this node leads.
pub(crate) fn proof_of_leadership(core: &Core) -> ReadGate<Result<u64, Status>> {
    let asker = core.clone();
    let ask = move || {
        let core = asker.clone();
        async move { core.read_index_here(core.config.timings.confirm).await }
    };
    ReadGate::new(ask, Duration::ZERO, &core.tasks)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn contract_r7_a_flood_of_questions_costs_a_bounded_number_of_rounds() {
        const ASKERS: u64 = 100;
        const EACH: u64 = 50;
        let rounds = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&rounds);
        let ask = move || {
            let round = counted.fetch_add(1, Ordering::Relaxed);
            async move { round }
        };
        let start = Instant::now();
        let tasks = Tasks::default();
        let gate = ReadGate::new(ask, TABLE_SPACING, &tasks);
        gate.ask().await.unwrap();
        assert_eq!(start.elapsed(), Duration::ZERO, "the first does not wait");

        let askers = (0..ASKERS).map(|_| {
            let gate = gate.clone();
            tokio::spawn(async move {
                for _ in 0..EACH {
                    let begun = rounds_so_far(&gate).await;
                    assert!(rounds_so_far(&gate).await > begun, "an answer of before");
                }
            })
        });
        for asker in askers.collect::<Vec<_>>() {
            asker.await.unwrap();
        }
        let spacings = start.elapsed().as_millis() / TABLE_SPACING.as_millis();
        let rounds = rounds.load(Ordering::Relaxed);
        assert!(u128::from(rounds) <= spacings + 2, "{rounds} in {spacings}");
        assert!(rounds <= 2 * EACH + 2, "{rounds} rounds were not shared");
        tasks.end().await;
    }

    async fn rounds_so_far(gate: &ReadGate<u64>) -> u64 {
        gate.ask().await.unwrap()
    }
}
