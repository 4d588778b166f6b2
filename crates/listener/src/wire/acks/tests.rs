use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::outbox::{Delivery, DeliverySink, Ledger, Outbox};
use crate::settings::OutboxLimits;
use crate::system::{TcpListener, TcpStream};
use crate::wire::{Flush, Transport, Writer, WriterTask};

#[tokio::test]
async fn contract_f8_after_a_refusal_to_count_tcp_acknowledges_earlier_and_later_stanzas() {
    const STANZA: &[u8] = b"<message/>";
    const WAIT: Duration = Duration::from_secs(60);
    let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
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
        may_never_read: false,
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

/// Runs a stream's acknowledgement timeout, and calls `delay` before each check. True if the peer
/// is overdue within twice the timeout.
fn is_overdue(mut delay: impl FnMut(&Outbox) -> Duration) -> bool {
    const TIMEOUT: Duration = Duration::from_secs(30);
    let acks = StanzaAcks::new(AckPolicy {
        request: Box::new(|_| "?".into()),
        window: usize::MAX / 4,
        interval: Duration::ZERO,
        retry: None,
        timeout: Some(TIMEOUT),
    });
    let outbox = Outbox::new(OutboxLimits::default());
    let mut ledger = Ledger::default();
    ledger.push(Delivery::reply("<message/>".into(), 1));
    ledger.wrote(ledger.unwritten_bytes());
    let began = Instant::now();
    let mut now = began;
    loop {
        let actions = acks.next_actions(&ledger, &outbox, now);
        if actions.is_overdue || now > began + TIMEOUT * 2 {
            return actions.is_overdue;
        }
        now = actions.deadline.unwrap() + delay(&outbox);
    }
}

#[test]
fn contract_f8_time_for_which_the_node_is_suspended_or_does_not_read_is_no_silence() {
    assert!(is_overdue(|_| Duration::ZERO));
    assert!(!is_overdue(|_| Duration::from_secs(100)));
    assert!(!is_overdue(|outbox| {
        outbox.set_reader_busy(true);
        Duration::ZERO
    }));
}
