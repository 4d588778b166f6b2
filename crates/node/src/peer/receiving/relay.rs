//! The relay's side of a relayed link: copies bytes between two peers that cannot connect directly.

use std::time::Duration;

use futures::{Stream, StreamExt};
use switchyard_listener::internal::system::{OwnedWriteHalf, dial};
use tokio::io::AsyncWriteExt;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::io::ReaderStream;
use tonic::{Status, Streaming};

use crate::peer::proto::{DetourRequest, DetourResponse};
use crate::task::spawn;

/// By the time a write has stalled this long, both ends have abandoned the connection.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum bytes per message.
const MAX_CHUNK: usize = 256 * 1024;

/// Connects to the peer at `address` on behalf of another. Copies bytes until either side closes or
/// `end` completes.
///
/// # Errors
///
/// `UNAVAILABLE` if this node cannot reach the peer within `connect_timeout` either.
pub(super) async fn relay(
    address: String,
    connect_timeout: Duration,
    requests: Streaming<DetourRequest>,
    end: impl Future<Output = ()> + Send + 'static,
) -> Result<impl Stream<Item = Result<DetourResponse, Status>>, Status> {
    let stream = dial(address, connect_timeout).await?;
    stream.set_nodelay(true)?;
    let (read, write) = stream.into_split();
    let (done_tx, done_rx) = oneshot::channel::<()>();
    spawn(async move {
        tokio::select! {
            () = copy_to_peer(requests, write) => {}
            () = end => {}
        }
        drop(done_tx);
    });
    let octets = ReaderStream::with_capacity(read, MAX_CHUNK);
    let octets = octets.map(|octets| Ok(DetourResponse { octets: octets? }));
    Ok(octets.take_until(done_rx))
}

/// Returns when the call ends, or a write fails or times out.
async fn copy_to_peer(mut requests: Streaming<DetourRequest>, mut to: OwnedWriteHalf) {
    while let Ok(Some(request)) = requests.message().await {
        let written = timeout(WRITE_TIMEOUT, to.write_all(&request.octets)).await;
        if !matches!(written, Ok(Ok(()))) {
            return;
        }
    }
}
