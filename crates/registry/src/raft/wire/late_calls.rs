//! The heartbeats whose responses are late, as behind a transfer that fills a router's queue.

use std::collections::VecDeque;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::timers::QUORUM_ROUND_TIMEOUT;

/// Calls that have outlasted their deadline, oldest first. All made the same request, `K`.
#[derive(Debug)]
pub(super) struct LateCalls<K, T> {
    request: Option<K>,
    calls: VecDeque<(Instant, AbortOnDropHandle<T>)>,
}

impl<K: PartialEq, T: Send + 'static> LateCalls<K, T> {
    pub(super) const fn new() -> Self {
        Self {
            request: None,
            calls: VecDeque::new(),
        }
    }

    /// The result of `call`. If that takes longer than `limit`, the latest result of an earlier call
    /// that `is_lasting`, and so is still true.
    pub(super) async fn call(
        &mut self,
        request: K,
        call: impl Future<Output = T> + Send + 'static,
        limit: Duration,
        is_lasting: impl Fn(&T) -> bool,
    ) -> Option<T> {
        if self.request.as_ref() != Some(&request) {
            self.calls.clear();
            self.request = Some(request);
        }
        let (started, mut call) = (Instant::now(), Box::pin(call));
        if let Ok(result) = timeout(limit, &mut call).await {
            self.calls.clear();
            return Some(result);
        }
        let call = AbortOnDropHandle::new(tokio::spawn(call));
        self.calls.push_back((started, call));
        self.calls
            .retain(|(started, _)| started.elapsed() < QUORUM_ROUND_TIMEOUT);
        let mut latest = None;
        self.calls.retain_mut(|(_, call)| {
            let Some(result) = call.now_or_never() else {
                return true;
            };
            latest = result.ok().filter(&is_lasting);
            false
        });
        latest
    }
}
