use std::time::Duration;

use switchyard_registry::Registry;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::Recorder;
use super::content::content;
use crate::admin::overview::{Selection, Snapshot};
use crate::admin::traffic::TrafficService;

/// After an answer the reporter rests for so many times as long as it took, and so long at least (contract G3).
const REST: (u32, Duration) = (3, Duration::from_millis(5));

/// Answers the viewers of the page one after the other. However many they are, they share one snapshot.
pub(crate) struct Reporter {
    registry: Registry,
    traffic: TrafficService,
    recorder: Recorder,
    questions: mpsc::Receiver<Question>,
}

/// What a viewer wants to see, and where the JSON goes.
pub(crate) struct Question {
    pub(super) selection: Selection,
    pub(super) answer: oneshot::Sender<String>,
}

impl Reporter {
    /// A reporter, and the way to it.
    pub(crate) fn new(
        registry: Registry,
        traffic: TrafficService,
        recorder: Recorder,
    ) -> (Self, mpsc::Sender<Question>) {
        let (asking, questions) = mpsc::channel(1);
        (
            Self {
                registry,
                traffic,
                recorder,
                questions,
            },
            asking,
        )
    }

    /// Runs for as long as anybody can ask. While nobody does, it does nothing and keeps nothing.
    pub(crate) async fn run(mut self) {
        while let Some(first) = self.questions.recv().await {
            let snapshot = self.snapshot().await;
            let end = Instant::now() + snapshot.lifetime();
            self.answer(first, &snapshot).await;
            while Instant::now() < end
                && let Ok(Some(next)) = timeout_at(end, self.questions.recv()).await
            {
                self.answer(next, &snapshot).await;
            }
        }
    }

    async fn snapshot(&self) -> Snapshot {
        let traffic = self.traffic.connections_of_cluster(Snapshot::request());
        let (status, traffic) = tokio::join!(self.registry.status(), traffic);
        Snapshot::new(status, traffic.map_err(|it| it.message().to_owned()))
    }

    async fn answer(&self, question: Question, snapshot: &Snapshot) {
        let start = Instant::now();
        let json = content(snapshot, &question.selection, &self.recorder.samples()).to_string();
        // The viewer may have gone.
        let _ = question.answer.send(json);
        sleep((start.elapsed() * REST.0).max(REST.1)).await;
    }
}
