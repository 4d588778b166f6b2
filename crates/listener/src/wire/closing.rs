//! The end of a connection (contract S3, S10).

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::transport::{ReadHalf, Transport, WriteHalf};
use crate::xmpp::Farewell;

/// Each [`FAREWELL_CHUNK`] of the last bytes must be taken within this time.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
const FAREWELL_CHUNK: usize = 64 * 1024;
/// Input is drained for no longer than this.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// And no more than so many bytes of it.
const DRAIN_BYTES: usize = 16 * 1024 * 1024;

/// Says farewell, closes the write side, and reads on for a while without looking: to close a
/// socket with input unread makes the system send a reset, which can overtake the farewell.
pub(crate) async fn close(transport: Transport, farewell: &Farewell) {
    let Transport {
        mut reading,
        writing,
    } = transport;
    if say(writing, farewell).await {
        // How it ends makes no difference: by the component's close, an error, or a bound.
        let _ended = timeout(DRAIN_TIMEOUT, drain(&mut reading)).await;
    }
}

/// The same, but for the farewell if there is nothing to write it on: the stream has been cut within a stanza.
pub(crate) async fn part(mut reading: ReadHalf, writing: Option<WriteHalf>, farewell: &Farewell) {
    match writing {
        Some(writing) => close(Transport { reading, writing }, farewell).await,
        None => {
            let _ended = timeout(DRAIN_TIMEOUT, drain(&mut reading)).await;
        }
    }
}

/// Says farewell and closes the write side. False: it could not be said in time.
pub(crate) async fn say(mut writing: WriteHalf, farewell: &Farewell) -> bool {
    let chunks = farewell.bytes.len() / FAREWELL_CHUNK + 1;
    let said = timeout(FAREWELL_TIMEOUT * chunks as u32, async {
        writing.write_all(&farewell.bytes).await?;
        writing.shutdown().await
    });
    matches!(said.await, Ok(Ok(())))
}

/// Closes the write side of a socket on which TLS has said why it fails, and drains it likewise.
pub(crate) async fn close_behind_alert(mut socket: TcpStream) {
    if matches!(
        timeout(FAREWELL_TIMEOUT, socket.shutdown()).await,
        Ok(Ok(()))
    ) {
        let _ended = timeout(DRAIN_TIMEOUT, drain(&mut socket)).await;
    }
}

/// Reads without looking, to the end of the input or a bound. True at the end of the input.
pub(crate) async fn drain(reading: &mut (impl AsyncRead + Unpin)) -> io::Result<bool> {
    let mut scratch = vec![0; 16 * 1024];
    let mut drained = 0;
    while drained < DRAIN_BYTES {
        match reading.read(&mut scratch).await? {
            0 => return Ok(true),
            read => drained += read,
        }
    }
    Ok(false)
}
