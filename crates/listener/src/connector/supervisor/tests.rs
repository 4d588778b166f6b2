//! Runs the driver against a scripted node.

#![allow(clippy::disallowed_methods, reason = "these tests are not simulated")]

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::component::RS;
use crate::connector::session::SM;
use crate::connector::suspend::SIMULATED;
use crate::connector::{Connector, ConnectorConfig, NodeAddress};
use crate::guard::Secret;
use crate::system::{Program, ProgramEvent};
use crate::xmpp::Domain;

/// Reports the calls that it gets.
struct Recorder(UnboundedSender<&'static str>);

impl Program for Recorder {
    fn start(&mut self) -> io::Result<u32> {
        self.0.send("start").unwrap();
        Ok(2)
    }

    fn terminate(&mut self) {
        self.0.send("terminate").unwrap();
    }

    fn kill(&mut self) {
        self.0.send("kill").unwrap();
    }

    fn poll_event(&mut self, _: &mut Context<'_>) -> Poll<ProgramEvent> {
        Poll::Pending
    }

    fn guard(&mut self, _: Option<&str>, _: Option<Instant>) {}
}

#[tokio::test]
async fn contract_c7_a_suspend_past_the_lease_kills_the_command() {
    const HOUR: Duration = Duration::from_secs(3600);
    let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = NodeAddress::new("127.0.0.1".to_owned(), node.local_addr().unwrap().port());
    let secret = Box::new(|| Ok(Secret::new("secret")));
    let mut config = ConnectorConfig::new("127.0.0.1:0".parse().unwrap(), vec![address], secret);
    config.timeout = HOUR;
    let (sender, mut calls) = unbounded_channel();
    let supervising = Connector::bind(config).unwrap().supervise(
        Domain::prepare("a.test").unwrap(),
        Box::new(Recorder(sender)),
        CancellationToken::new(),
    );
    let checking = async {
        let (mut socket, _) = node.accept().await.unwrap();
        let stream = format!(
            "<stream:stream xmlns='jabber:component:accept' id='1' resumption='1' history='1' \
             xmlns:stream='http://etherx.jabber.org/streams'><handshake/>\
             <enabled xmlns='{SM}' id='token'/><run xmlns='{RS}' at='0' lease='{}'/>",
            HOUR.as_millis()
        );
        socket.write_all(stream.as_bytes()).await.unwrap();
        assert_eq!(calls.recv().await, Some("start"));
        SIMULATED.set(2 * HOUR);
        assert_eq!(calls.recv().await, Some("terminate"));
        assert_eq!(calls.recv().await, Some("kill"));
    };
    tokio::select! {
        () = supervising => panic!("the connector has exited"),
        checked = timeout(Duration::from_secs(30), checking) => checked.unwrap(),
    }
}
