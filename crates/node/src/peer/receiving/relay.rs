//! The relay's side of a relayed link: copies bytes between two peers that cannot connect directly.

use std::time::Duration;

use futures::{Stream, StreamExt};
use switchyard_listener::system::dial;
use switchyard_registry::keepalive::PEER_SILENCE;
use tokio::io::{AsyncWrite, AsyncWriteExt, split};
use tokio::sync::oneshot;
use tokio_util::io::ReaderStream;
use tonic::{Status, Streaming};

use crate::peer::config::RELAY_CHUNK;
use crate::peer::proto::{DetourRequest, DetourResponse};
use crate::process::watched;
use crate::task::spawn;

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
    let (read, write) = split(watched(stream, PEER_SILENCE));
    let (mut done_tx, done_rx) = oneshot::channel::<()>();
    spawn(async move {
        tokio::select! {
            () = copy_to_peer(requests, write) => {}
            () = done_tx.closed() => {}
            () = end => {}
        }
        drop(done_tx);
    });
    let octets = ReaderStream::with_capacity(read, RELAY_CHUNK);
    let octets = octets.map(|octets| Ok(DetourResponse { octets: octets? }));
    Ok(octets.take_until(done_rx))
}

/// Returns when the call ends, or a write fails.
async fn copy_to_peer(mut requests: Streaming<DetourRequest>, mut to: impl AsyncWrite + Unpin) {
    while let Ok(Some(request)) = requests.message().await {
        if to.write_all(&request.octets).await.is_err() {
            return;
        }
    }
}
