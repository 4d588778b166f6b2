//! Finding a server through a DNS server on loopback that fails or ignores some queries.

#![allow(clippy::disallowed_methods, reason = "these tests are not simulated")]

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{RData, Record, RecordType};
use switchyard_listener::Domain;
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::time::{Instant, sleep, timeout};

use self::Reply::{Closed, Empty, Fails, Good, NotOffered, Silent, Slow};
use super::S2sFailureKind;
use super::S2sFailureKind::{Dns, Unknown, Unreachable};
use super::dialer::ServerDialer;
use super::dns::{DNS_TIMEOUT, ServerResolver};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Reply {
    Good,
    /// Good, but later than the first connection attempt.
    Slow,
    /// An SRV record for a closed port.
    Closed,
    NotOffered,
    Empty,
    Fails(ResponseCode),
    Silent,
}

const SERVFAIL: Reply = Fails(ResponseCode::ServFail);

/// The replies to `_xmpps-server`, `_xmpp-server`, A and AAAA.
type Zone = [Reply; 4];

async fn serve_dns(socket: Arc<UdpSocket>, zone: Zone, open: u16, closed: u16) {
    let mut buffer = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
        let request = Message::from_vec(&buffer[..length]).unwrap();
        let query = request.queries[0].clone();
        let srv = |port, host: &str| RData::SRV(SRV::new(0, 0, port, host.parse().unwrap()));
        let (reply, good) = match query.query_type() {
            RecordType::A => (zone[2], RData::A(Ipv4Addr::LOCALHOST.into())),
            RecordType::AAAA => (
                zone[3],
                RData::AAAA(Ipv4Addr::LOCALHOST.to_ipv6_mapped().into()),
            ),
            _ if query.name().to_ascii().starts_with("_xmpps") => {
                (zone[0], srv(open, "xmpp.far.test."))
            }
            _ => (zone[1], srv(open, "xmpp.far.test.")),
        };
        let mut response = Message::response(request.metadata.id, request.metadata.op_code);
        let data = match reply {
            Good | Slow => Some(good),
            Closed => Some(srv(closed, "xmpp.far.test.")),
            NotOffered => Some(srv(0, ".")),
            Empty => None,
            Fails(code) => {
                response.metadata.response_code = code;
                None
            }
            Silent => continue,
        };
        response.add_answers(data.map(|data| Record::from_rdata(query.name().clone(), 60, data)));
        response.add_query(query);
        let socket = Arc::clone(&socket);
        tokio::spawn(async move {
            if reply == Slow {
                sleep(Duration::from_millis(2500)).await;
            }
            socket
                .send_to(&response.to_vec().unwrap(), client)
                .await
                .unwrap();
        });
    }
}

/// Connects to the server of `far.test`. Its default port is open only if the zone has no good SRV
/// record.
async fn connect(zone: Zone) -> Result<(), S2sFailureKind> {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let server = TcpListener::bind(any).await.unwrap();
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.bind(any).unwrap();
    let [open, closed] = [server.local_addr(), reserved.local_addr()].map(|it| it.unwrap().port());
    let socket = UdpSocket::bind(any).await.unwrap();
    let mut name_server = NameServerConfig::udp(any.ip());
    name_server.connections[0].port = socket.local_addr().unwrap().port();
    tokio::spawn(serve_dns(socket.into(), zone, open, closed));
    let config = ResolverConfig::from_name_servers(vec![name_server]);
    let mut resolver = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    resolver.options_mut().timeout = DNS_TIMEOUT * 2;

    let text = "[node]\nname = \"n\"\n[s2s.outgoing.tls]\nverify_mode = \"none\"";
    let config = crate::config::parse(Path::new("n.toml"), text)
        .unwrap()
        .config;
    let mut settings = config.federation().unwrap();
    settings.address_scope.loopback = true;
    let has_srv = zone[..2].iter().any(|reply| matches!(reply, Good | Slow));
    settings.port = if has_srv { closed } else { open };
    let dialer = ServerDialer {
        resolver: &ServerResolver::with_resolver(resolver.build().unwrap()),
        settings: &settings,
        own: &Domain::prepare("own.test").unwrap(),
        remote: &Domain::prepare("far.test").unwrap(),
        deadline: Instant::now() + DNS_TIMEOUT * 2,
    };
    let found = dialer.targets().await.map_err(|failure| failure.kind)?;
    let (mut targets, mut last) = (dialer.candidates(&found), Unknown);
    while let Some(target) = targets.next().await {
        match dialer.connect_target(&target).await {
            Ok(_) => return Ok(()),
            Err(failure) => last = failure.kind,
        }
    }
    Err(last)
}

/// No case may wait for an unanswered query to time out.
async fn expect(outcome: Result<(), S2sFailureKind>, zones: &[Zone]) {
    let cases = zones.iter().map(|&zone| async move {
        let found = timeout(DNS_TIMEOUT - Duration::from_secs(1), connect(zone)).await;
        assert_eq!(found, Ok(outcome), "{zone:?}");
    });
    futures::future::join_all(cases).await;
}

#[tokio::test]
async fn contract_f5_a_failed_srv_query_falls_back_to_the_address() {
    let refused = Fails(ResponseCode::Refused);
    let zones = [
        [SERVFAIL, SERVFAIL, Good, Empty],
        [refused, refused, Good, SERVFAIL],
        [Silent, Empty, Good, Empty],
        [Silent, Silent, Good, Silent],
    ];
    expect(Ok(()), &zones).await;
}

#[tokio::test]
async fn contract_f5_an_unanswered_query_does_not_block_the_others() {
    let zones = [
        [Silent, Good, Good, Empty],
        [Good, Silent, Good, Empty],
        [Empty, Good, Good, Silent],
        [Empty, Empty, Good, Silent],
        [Empty, Good, Silent, Good],
    ];
    expect(Ok(()), &zones).await;
}

#[tokio::test]
async fn contract_f5_a_slow_answer_is_used_when_the_fast_ones_fail() {
    let zones = [
        [Empty, Slow, Good, Empty],
        [Slow, Closed, Good, Empty],
        [Slow, NotOffered, Good, Empty],
        [Empty, Good, Slow, Empty],
    ];
    expect(Ok(()), &zones).await;
}

#[tokio::test]
async fn contract_f8_only_a_definite_answer_makes_a_domain_unknown() {
    expect(
        Err(Unknown),
        &[[Empty; 4], [Empty, NotOffered, Good, Empty]],
    )
    .await;
    expect(
        Err(Dns),
        &[
            [Empty, SERVFAIL, Empty, Empty],
            [Empty, Good, SERVFAIL, Empty],
        ],
    )
    .await;
    expect(Err(Unreachable), &[[Empty, Closed, Good, Silent]]).await;
}
