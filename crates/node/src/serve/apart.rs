use std::future::Future;
use std::thread;

use anyhow::Context;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

/// Runs `server` on a thread of its own, with a runtime of its own: however much its clients ask for,
/// it takes one processor at most, and the threads that route stanzas never wait for an answer to be
/// made (contract G3). It ends when the future is dropped.
///
/// # Errors
///
/// Those of `server`, and when the system gives no thread.
pub(super) async fn apart<F>(
    name: &str,
    server: impl FnOnce() -> F + Send + 'static,
) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<()>>,
{
    let (mut ended, end) = oneshot::channel();
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.with_context(|| format!("cannot start the runtime for the {name}"))?;
    let run = move || {
        let outcome = runtime.block_on(async {
            tokio::select! {
                outcome = server() => Some(outcome),
                () = ended.closed() => None,
            }
        });
        // Its tasks end with it. None of them blocks.
        drop(runtime);
        if let Some(outcome) = outcome {
            // Nobody may be there to hear it any more.
            let _ = ended.send(outcome);
        }
    };
    let thread = thread::Builder::new().name(name.to_owned()).spawn(run);
    thread.with_context(|| format!("cannot start the thread for the {name}"))?;
    end.await.with_context(|| format!("the {name} panicked"))?
}
