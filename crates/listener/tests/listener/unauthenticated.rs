//! Unauthenticated clients must not block components (contract G3, G4).

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use switchyard_listener::tls::TlsMode;
use switchyard_listener::{ConnectionLimiter, ListenerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::client::{Client, SECRET, handshake, header, message};
use crate::fixture::{Fixture, bounded, until};
use crate::pki::{Ca, listener_tls};
use crate::tls_client::{connect, secure};

/// Far longer than these tests take, so that no timeout frees a slot.
fn long_timeout(config: &mut ListenerConfig) {
    config.state_timeout = Duration::from_secs(600);
}

#[tokio::test]
async fn contract_g4_silent_unauthenticated_clients_keep_no_component_out() {
    let limiter = ConnectionLimiter::new("test", 8);
    let one = |config: &mut ListenerConfig| {
        long_timeout(config);
        config.max_connections = Some(1);
    };
    let fixture = Fixture::with_limiter(one, &limiter);
    let mut flood = Vec::new();
    for index in 0..100 {
        let mut client = Client::dial(fixture.address).await;
        client.send(&header("a.example")[..index]).await;
        flood.push(client);
    }
    let component = fixture.connect("a.example").await;
    // The oldest connections were evicted, and did not get a timeout error.
    assert!(matches!(flood[0].try_read().await, Ok(0) | Err(_)));
    // `max_connections` still applies, so the next component waits.
    let mut next = Client::dial(fixture.address).await;
    next.send(header("b.example")).await;
    until("the listener is full", || fixture.metrics.full() > 0).await;
    for _ in 0..5 {
        flood.push(Client::dial(fixture.address).await);
    }
    drop(component);
    let id = next.header().await.id.unwrap();
    next.send(handshake(&id, SECRET)).await;
    assert_eq!(next.element().await, "<handshake/>");
}

#[tokio::test]
async fn contract_l_max_connections_is_exact_for_concurrent_handshakes() {
    let two = |config: &mut ListenerConfig| {
        config.max_connections = Some(2);
        config.state_timeout = Duration::from_secs(3);
    };
    let fixture = Fixture::configured(two).await;
    let mut clients = Vec::new();
    for index in 0..5 {
        // All are accepted before any is authenticated.
        clients.push(fixture.open(&format!("c{index}.example")).await);
    }
    for (client, id) in &mut clients {
        client.send(handshake(id, SECRET)).await;
    }
    for (index, (client, _)) in clients.iter_mut().enumerate() {
        match index {
            0 | 1 => assert_eq!(client.element().await, "<handshake/>"),
            _ => client.end(Some("resource-constraint")).await,
        }
    }
    assert_eq!(fixture.metrics.components(), 2);
}

/// Records a TLS `ClientHello`.
async fn client_hello(ca: &Ca) -> Vec<u8> {
    let recorder = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let client = TcpStream::connect(recorder.local_addr().unwrap())
        .await
        .unwrap();
    let (mut recorded, _) = recorder.accept().await.unwrap();
    let client_hello = tokio::spawn(async move {
        let mut client_hello = vec![0; 4096];
        let length = recorded.read(&mut client_hello).await.unwrap();
        client_hello.truncate(length);
        client_hello
    });
    // Fails, because the recorder does not respond.
    let _ = secure(client, ca.client(None)).await;
    client_hello.await.unwrap()
}

/// The runtime has one thread, so a signature computed on it would block all connections.
#[tokio::test]
async fn contract_g3_tls_handshakes_block_neither_stanzas_nor_each_other() {
    const FLOOD: usize = 100;
    let ca = Ca::new("ours");
    let secured = Fixture::configured(|config| {
        long_timeout(config);
        config.tls = listener_tls(TlsMode::Tls, ca.slow_server());
    })
    .await;
    let plain = secured.beside(long_timeout);
    let mut component = plain.connect("a.example").await;
    let recorded = client_hello(&ca).await;
    for is_replayed in [true, false] {
        let mut responses = FuturesUnordered::new();
        for number in 0..FLOOD {
            let mut client_hello = recorded.clone();
            if !is_replayed {
                // A different client random hides the replay.
                client_hello[11..19].copy_from_slice(&number.to_be_bytes());
            }
            let mut socket = TcpStream::connect(secured.address).await.unwrap();
            socket.write_all(&client_hello).await.unwrap();
            responses.push(async move {
                socket.read_u8().await.unwrap();
            });
        }
        let responded = tokio::spawn(async move {
            let mut count = 0;
            while responses.next().await.is_some() {
                count += 1;
            }
            count
        });
        let pending = |what: &str| assert!(!responded.is_finished(), "{what} came after the flood");
        for number in 0..10 {
            let stanza = message("a.example", "a.example", number);
            component.send(&stanza).await;
            assert_eq!(component.element().await, stanza);
        }
        pending("a stanza");
        let session = connect(secured.address, ca.client(None)).await;
        session.unwrap();
        pending("another handshake");
        // Every waiting handshake is served eventually.
        let count = bounded("the flood is answered", responded).await.unwrap();
        assert_eq!(count, FLOOD);
    }
}
