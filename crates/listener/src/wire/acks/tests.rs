use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::outbox::{Delivery, Outbox};
use crate::settings::OutboxLimits;
use crate::wire::{Flush, Transport, Writer, WriterTask};

#[tokio::test]
async fn contract_f8_after_a_refusal_to_count_tcp_acknowledges_earlier_and_later_stanzas() {
    const STANZA: &[u8] = b"<message/>";
    const WAIT: Duration = Duration::from_secs(60);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialling = TcpStream::connect(listener.local_addr().unwrap());
    let (mut socket, (mut peer, _)) = tokio::try_join!(dialling, listener.accept()).unwrap();
    socket.write_all(b" ").await.unwrap();
    let acks = StanzaAcks::new(AckPolicy {
        request: Box::new(|_| "?".into()),
        window: 1,
        interval: Duration::ZERO,
        retry: None,
        timeout: Some(WAIT),
    });
    let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
    let socket = Transport::tcp(socket).writing;
    let writer = Writer {
        acks: AckTracker::dialled(&socket).counting(Some(acks.clone())),
        socket,
        outbox: Arc::clone(&outbox),
        metrics: Arc::default(),
        keepalive: WAIT * 2,
        write_timeout: WAIT,
        size_limit: None,
    };
    let writer = WriterTask::spawn(writer, CancellationToken::new());
    let sender = crate::Sender::server(Arc::default(), false);
    let send = || {
        let mut delivery = Delivery::reply(STANZA.into(), 1);
        let sender = Arc::clone(&sender);
        delivery.origin = Some(crate::Origin { sender, number: 0 });
        outbox.push(delivery).unwrap();
    };
    let mut expect = async |expected: &[u8]| {
        let mut input = vec![0; expected.len()];
        let reading = timeout(WAIT, peer.read_exact(&mut input));
        reading.await.unwrap().unwrap();
        assert_eq!(input, expected);
    };
    send();
    expect(b" <message/>?").await;
    send();
    sleep(Duration::from_millis(50)).await;
    assert_eq!(outbox.meter().stanzas_out(), 1, "the window is full");
    acks.refuse();
    expect(STANZA).await;
    timeout(WAIT, sender.until_answered()).await.unwrap();
    let finished = writer.finish(Flush::All).await.unwrap();
    assert!(!finished.is_stuck && finished.outstanding.finish().is_empty());
}
