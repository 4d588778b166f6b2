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

/// Bytes that are read at once.
const MAX_INPUT: usize = 4096;
/// Where the random number of a `ClientHello` is: behind the header of the record, that of the
/// message, and a version (RFC 8446 §5.1, §4, §4.1.2).
const RANDOM_RANGE: std::ops::Range<usize> = 11..43;

/// Negotiates TLS with a client at `source`, as [`TlsAcceptor`] does, but leaves the threads of the
/// runtime alone: what costs processor time is done elsewhere, a little at a time, in fair turns
/// between sources (contract G3). Nothing bounds how long that takes: the caller does.
///
/// # Errors
///
/// Why it failed, as tokio-rustls says it, and `io`, on which TLS has said so too.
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
            // It has nothing left to negotiate: tokio-rustls takes it as it is.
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
    // Whoever does not greet in one piece, as everybody does, comes last as well.
    let hello_priority = random(&input).map_or(HandshakePriority::Replay, pool::classify_hello);
    let mut records = RecordScanner::default();
    // What was sent behind the handshake and has arrived with it is processed with it.
    while session.is_handshaking() || !input.is_empty() {
        if input.is_empty() {
            read(io, &mut input).await?;
        }
        let taken = session.read_tls(&mut &*input)?;
        let has_record_end = records.scan(&input.split_to(taken));
        let priority = match is_signed(&session) {
            // Whoever sends the end byte by byte asks for no work with each.
            true if !has_record_end => continue,
            true => HandshakePriority::Finish,
            false => hello_priority,
        };
        let mut processing = pin!(pool::process(session, source, priority));
        let processed = loop {
            tokio::select! {
                biased;
                processed = &mut processing => break processed,
                // No signature is made for a client that has left. It may do so later on: once it
                // has finished, it may have sent all that it has to say.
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

/// Tells where TLS records end (RFC 8446 §5.1).
#[derive(Debug, Default)]
struct RecordScanner {
    /// Bytes of the current one that have arrived.
    arrived: usize,
    /// Bytes that it has behind its header.
    length: usize,
}

impl RecordScanner {
    /// Whether one ends in `bytes`, which follow those of the call before.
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

/// Whether this side has proved who it is, which is the dear part. It has not when it has only asked
/// for another greeting (RFC 8446 §4.1.4).
fn is_signed(session: &ServerConnection) -> bool {
    match session.protocol_version() {
        Some(ProtocolVersion::TLSv1_3) => session.negotiated_key_exchange_group().is_some(),
        version => version.is_some(),
    }
}

/// Reads some more, but no more than [`MAX_INPUT`] bytes that are not looked at.
async fn read(io: &mut (impl AsyncRead + Unpin), input: &mut BytesMut) -> io::Result<()> {
    let left = MAX_INPUT.saturating_sub(input.len());
    match io.read_buf(&mut input.limit(left)).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Writes what `session` has to say: its part of the handshake, or why there is none.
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

/// The random number of the `ClientHello` that `input` begins with.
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
