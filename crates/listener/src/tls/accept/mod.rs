//! The server side of a TLS handshake. I/O stays on the runtime, and the cryptography runs on a
//! low-priority `pool`, in the order of `fair_queue`.

mod fair_queue;
mod pool;

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{ProtocolVersion, ServerConfig, ServerConnection};
use tokio_rustls::server::TlsStream;

use super::provider;
use crate::guard::SourceNetwork;
use fair_queue::{ClientRandom, HandshakePriority};

/// Maximum number of unprocessed input bytes.
const MAX_INPUT: usize = 4096;
/// The position of a `ClientHello`'s random: after the record header, the message header and the
/// version (RFC 8446 §5.1, §4, §4.1.2).
const RANDOM_RANGE: std::ops::Range<usize> = 11..43;

/// Performs the TLS handshake with a client at `source`, like [`TlsAcceptor`].
///
/// The CPU-intensive steps run outside the runtime, scheduled fairly between sources (contract G3).
/// The caller must apply a timeout.
///
/// # Errors
///
/// The error as tokio-rustls would report it, and `io`, on which any alert has been sent.
pub async fn accept<IO>(
    config: &Arc<ServerConfig>,
    source: IpAddr,
    mut io: IO,
) -> Result<TlsStream<IO>, (io::Error, IO)>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let result = handshake(config, source.into(), &mut io).await;
    match result {
        Ok(session) => {
            // The handshake is complete, so tokio-rustls only wraps the session.
            let accepting =
                TlsAcceptor::from(Arc::clone(config)).accept_with(io, |fresh| *fresh = *session);
            accepting.into_fallible().await
        }
        Err(error) => Err((error, io)),
    }
}

async fn handshake<IO>(
    config: &Arc<ServerConfig>,
    source: SourceNetwork,
    io: &mut IO,
) -> io::Result<Box<ServerConnection>>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let session =
        ServerConnection::new(provider::with_p384_fallback(config)).map_err(io::Error::other)?;
    let mut session = Box::new(session);
    let mut input = BytesMut::with_capacity(MAX_INPUT);
    read(io, &mut input).await?;
    // Real clients send the hello in one piece. A fragmented one gets the lowest priority.
    let hello_priority = random(&input).map_or(HandshakePriority::Replay, pool::classify_hello);
    let mut records = RecordScanner::default();
    // Also process data that arrived together with the end of the handshake.
    while session.is_handshaking() || !input.is_empty() {
        if input.is_empty() {
            read(io, &mut input).await?;
        }
        let taken = session.read_tls(&mut &*input)?;
        let has_record_end = records.scan(&input.split_to(taken));
        let priority = match is_signed(&session) {
            // Wait for a whole record, so that a client cannot cause one job per byte.
            true if !has_record_end => continue,
            true => HandshakePriority::Finish,
            false => hello_priority,
        };
        let mut processing = pin!(pool::process(session, source, priority));
        let processed = loop {
            tokio::select! {
                biased;
                processed = &mut processing => break processed,
                // Detect a disconnect, so that no signature is made for a client that has left. In
                // the last step EOF is legitimate: the client may have sent all its data.
                more = read(io, &mut input), if priority != HandshakePriority::Finish && input.len() < MAX_INPUT => more?,
            }
        };
        let (returned, outcome) =
            processed.ok_or_else(|| io::Error::other("the TLS session is lost"))?;
        session = returned;
        write(io, &mut session).await?;
        outcome.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    }
    Ok(session)
}

/// Finds the ends of TLS records (RFC 8446 §5.1).
#[derive(Debug, Default)]
struct RecordScanner {
    /// Bytes of the current record seen so far.
    arrived: usize,
    /// Its payload length.
    length: usize,
}

impl RecordScanner {
    /// Consumes the next `bytes` of input. Returns whether a record ends in them.
    fn scan(&mut self, bytes: &[u8]) -> bool {
        const HEADER: usize = 5;
        let mut has_end = false;
        for &byte in bytes {
            if let 3 | 4 = self.arrived {
                self.length = self.length << 8 | usize::from(byte);
            }
            self.arrived += 1;
            if self.arrived >= HEADER && self.arrived == HEADER + self.length {
                *self = Self::default();
                has_end = true;
            }
        }
        has_end
    }
}

/// Whether the server has made its signature, the expensive step. It has not if it only sent a
/// `HelloRetryRequest` (RFC 8446 §4.1.4).
fn is_signed(session: &ServerConnection) -> bool {
    match session.protocol_version() {
        Some(ProtocolVersion::TLSv1_3) => session.negotiated_key_exchange_group().is_some(),
        version => version.is_some(),
    }
}

/// Reads more input, up to [`MAX_INPUT`] unprocessed bytes.
async fn read(io: &mut (impl AsyncRead + Unpin), input: &mut BytesMut) -> io::Result<()> {
    let left = MAX_INPUT.saturating_sub(input.len());
    match io.read_buf(&mut input.limit(left)).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Writes the session's pending output: handshake messages or an alert.
async fn write(
    io: &mut (impl AsyncWrite + Unpin),
    session: &mut ServerConnection,
) -> io::Result<()> {
    let mut output = Vec::new();
    while session.wants_write() {
        session.write_tls(&mut output)?;
    }
    io.write_all(&output).await?;
    io.flush().await
}

/// The random of the `ClientHello` at the start of `input`.
fn random(input: &[u8]) -> Option<ClientRandom> {
    input.get(RANDOM_RANGE)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_record_ends_are_found_in_any_chunking() {
        let records = [
            &[22, 3, 3, 0, 2, 0, 0][..],
            &[20, 3, 3, 0, 0],
            &[23, 3, 3, 1, 0],
        ]
        .concat();
        let mut reading = RecordScanner::default();
        let ends = records.iter().map(|&byte| reading.scan(&[byte]));
        let ends: Vec<usize> = ends
            .enumerate()
            .filter(|(_, end)| *end)
            .map(|(at, _)| at)
            .collect();
        assert_eq!(ends, [6, 11]);
        assert!(!reading.scan(&[0; 255]) && reading.scan(&[0]));
        assert!(reading.scan(&records) && !reading.scan(&[0; 200]));
    }
}
