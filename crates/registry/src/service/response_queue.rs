use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// Makes long answers one at a time, in the order in which they are asked for, and lets all else that
/// waits for the thread go in between: however many read lists, a short question is answered at once
/// (contract G3).
#[derive(Debug, Clone)]
pub(super) struct LongAnswers {
    turn: Arc<Semaphore>,
}

impl Default for LongAnswers {
    fn default() -> Self {
        Self {
            turn: Arc::new(Semaphore::new(1)),
        }
    }
}

impl LongAnswers {
    /// What `make` gives, when it is its turn.
    ///
    /// ### To ensure correctness
    ///
    /// It has a task of its own, which goes on when nobody polls for the answer: HTTP/2 does not while the
    /// caller reads nothing, and everybody behind it would wait.
    pub(super) async fn make<T: Send + 'static>(
        &self,
        make: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let turn = Arc::clone(&self.turn);
        let making = AbortOnDropHandle::new(tokio::spawn(async move {
            let turn = turn.acquire_owned().await;
            let made = make();
            // Another task, which comes behind all that are ready now.
            tokio::spawn(async move { drop(turn) });
            made
        }));
        making
            .await
            .map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;

    use super::*;

    /// Answers that nobody waits for any more, or reads, hold nobody up; short ones come in between.
    #[tokio::test]
    async fn contract_g3_long_answers_take_turns_with_all_else() {
        const LONG: usize = 100;
        let answers = LongAnswers::default();
        let made = Arc::new(AtomicUsize::new(0));
        let mut long: Vec<_> = (0..LONG)
            .map(|_| {
                let made = Arc::clone(&made);
                Box::pin(answers.make(move || made.fetch_add(1, Ordering::Relaxed)))
            })
            .collect();
        for answer in &mut long {
            assert!(answer.now_or_never().is_none());
        }
        let seen = Arc::clone(&made);
        let short = tokio::spawn(async move { seen.load(Ordering::Relaxed) });
        assert!(short.await.unwrap() <= 1);
        // Half of them are never polled again, the others given up.
        let unread = long.split_off(LONG / 2);
        drop(long);
        assert_eq!(answers.make(|| "last").await.unwrap(), "last");
        assert!(made.load(Ordering::Relaxed) >= unread.len());
    }
}
