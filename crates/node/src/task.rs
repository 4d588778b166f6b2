//! Spawning with less generated code.

use futures::FutureExt;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`], which compiles its task machinery four times for each type of future.
/// Boxing the future first makes that once for each output type.
pub(crate) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}
