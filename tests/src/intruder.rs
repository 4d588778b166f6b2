//! A fake peer that makes the calls reserved for cluster members.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use switchyard_listener::tls::provider;
use switchyard_registry::{Connector, Dialer, PeerAddress, PeerStream};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

use self::api::calls_client::CallsClient;
use self::api::event_copies_client::EventCopiesClient;
use self::api::history_client::HistoryClient;
use self::api::joins_client::JoinsClient;
use self::api::link_client::LinkClient;
use self::api::membership_client::MembershipClient;
use self::api::raft_client::RaftClient;
use self::api::records_client::RecordsClient;
use self::api::symptoms_client::SymptomsClient;
use self::api::traffic_client::TrafficClient;
use crate::Node;

/// The peer protocol, generated from `proto/`.
#[allow(
    dead_code,
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all
)]
pub(crate) mod api {
    include!(concat!(env!("OUT_DIR"), "/switchyard.peer.v1.events.rs"));
    include!(concat!(env!("OUT_DIR"), "/switchyard.peer.v1.rs"));
    include!(concat!(env!("OUT_DIR"), "/switchyard.peer.v1.history.rs"));
    include!(concat!(env!("OUT_DIR"), "/switchyard.peer.v1.rooms.rs"));
    include!(concat!(env!("OUT_DIR"), "/switchyard.peer.v1.symptoms.rs"));
    include!(concat!(env!("OUT_DIR"), "/switchyard.traffic.v1.rs"));
}

/// The calls on the peer port. `Hello` is open to any certificate, so it counts as refused if its
/// response omits the membership.
pub const CALLS: [&str; 37] = [
    "StreamAppendEntries",
    "StreamPropose",
    "StreamReadIndex",
    "AppendEntries",
    "Vote",
    "InstallSnapshot",
    "Join",
    "Propose",
    "ReadIndex",
    "Fetch",
    "RestartLeases",
    "Renew",
    "Progress",
    "Change",
    "TimeoutNow",
    "Reach",
    "Drain",
    "Undrain",
    "Report",
    "Open",
    "Detour",
    "Hello",
    "Connections",
    "Trace",
    "TracePayloads",
    "Disconnect",
    "DrainInstance",
    "Waiting",
    "Remotes",
    "Test",
    "Read",
    "Merge",
    "Offer",
    "Copy",
    "Bounces",
    "Pull",
    "Poll",
];

/// A client with a certificate that makes calls which only other nodes may make.
#[derive(Debug, Clone)]
pub struct Intruder {
    tls: Option<Arc<ClientConfig>>,
}

/// A link that an [`Intruder`] has opened.
#[derive(Debug)]
pub struct ForgedLink {
    requests: mpsc::Sender<api::LinkRequest>,
    responses: Streaming<api::LinkResponse>,
    written: u64,
}

/// The identity that an [`Intruder`] claims, and the node that it targets.
#[derive(Debug, Clone)]
pub struct ForgedIdentity {
    /// `node.name`
    pub name: String,
    /// The node id that it claims.
    pub id: u64,
    /// As `cluster status` shows it.
    pub cluster: u64,
    /// The address and id of the target node.
    pub to: (String, u64),
    /// The target node's incarnation, for links.
    pub incarnation: u64,
}

/// The timeout for one response. A node asks its peers before it rejects an unknown caller.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Beyond every term that the cluster has had.
const TERM: u64 = 1000;

impl Intruder {
    /// Uses the certificate of `name` in `dir`, as written by `switchyard cluster certs`.
    ///
    /// # Errors
    ///
    /// When it cannot be read.
    pub fn with_certificate(dir: &Path, name: &str) -> Result<Self> {
        let file = |name: String| dir.join(name);
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(file("ca.pem".to_owned()))?)?;
        let certificate = CertificateDer::from_pem_file(file(format!("{name}.pem")))?;
        let key = PrivateKeyDer::from_pem_file(file(format!("{name}.key")))?;
        let mut tls = ClientConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let tls = Some(Arc::new(tls));
        Ok(Self { tls })
    }

    /// Connects to the peer port at `address`.
    ///
    /// # Errors
    ///
    /// When the connection fails, or the certificate is refused.
    pub async fn connect(&self, address: &str) -> Result<Channel> {
        let peer = PeerAddress {
            address: address.to_owned(),
            name: None,
        };
        let connector = Connector::new(Arc::new(self.clone()), peer);
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let connecting = endpoint.connect_with_connector(connector);
        Ok(timeout(TIMEOUT, connecting).await??)
    }

    /// Makes one of [`CALLS`] with the most harmful arguments. `Ok` means that it was accepted.
    ///
    /// # Errors
    ///
    /// The status with which it was refused.
    pub async fn call(
        channel: &Channel,
        call: &str,
        identity: &ForgedIdentity,
    ) -> Result<(), Status> {
        let response = timeout(TIMEOUT, identity.call(channel.clone(), call)).await;
        response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
    }

    /// Requests, as an operator would, that `name` at `address` be added. Returns the node's
    /// message.
    ///
    /// # Errors
    ///
    /// The status with which it was refused.
    pub async fn add(
        channel: &Channel,
        identity: &ForgedIdentity,
        name: &str,
        address: &str,
    ) -> Result<String, Status> {
        let add = api::AddNode {
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let request = api::ChangeRequest {
            header: identity.header(),
            change: Some(api::change_request::Change::Add(add)),
        };
        let mut members = MembershipClient::new(channel.clone());
        Ok(members.change(request).await?.into_inner().message)
    }

    /// Starts to send a snapshot as a leader would, and finishes once `proceed` completes. It
    /// always fails, because the data is not a snapshot.
    pub async fn install(
        channel: &Channel,
        identity: &ForgedIdentity,
        proceed: impl Future<Output = ()> + Send + 'static,
    ) -> Status {
        let head = api::SnapshotHead {
            header: identity.header(),
            vote: identity.vote(true),
            size: 8,
        };
        let first = api::SnapshotChunk {
            head: Some(head),
            data: vec![0; 4],
        };
        let last = api::SnapshotChunk {
            head: None,
            data: vec![0; 4],
        };
        let (chunks, sent) = mpsc::channel(2);
        // The channel has capacity.
        let _ = chunks.try_send(first);
        let sending = async move {
            proceed.await;
            // The call may have been refused already.
            let _ = chunks.send(last).await;
        };
        let mut raft = RaftClient::new(channel.clone());
        let installing = raft.install_snapshot(ReceiverStream::new(sent));
        let (installed, ()) = tokio::join!(installing, sending);
        installed.err().unwrap_or_else(|| Status::ok("installed"))
    }

    /// Opens a link.
    ///
    /// # Errors
    ///
    /// The status with which it was refused.
    pub async fn open_link(
        channel: &Channel,
        identity: &ForgedIdentity,
    ) -> Result<ForgedLink, Status> {
        let (requests, sent) = mpsc::channel(16);
        // The channel has capacity.
        let _ = requests.try_send(identity.hello());
        let mut client = LinkClient::new(channel.clone());
        let response = timeout(TIMEOUT, client.open(ReceiverStream::new(sent))).await;
        let response = response.map_err(|_| Status::deadline_exceeded("no answer in time"))?;
        Ok(ForgedLink {
            requests,
            responses: response?.into_inner(),
            written: 0,
        })
    }
}

impl ForgedLink {
    /// Writes `xml` as it is to the component with this domain and registration.
    ///
    /// # Errors
    ///
    /// When the link has ended.
    pub async fn write(&mut self, to: (&str, u64), xml: &str) -> Result<()> {
        self.written += 1;
        let batch = batch(self.written, to, xml);
        Ok(self.requests.send(batch).await?)
    }

    /// Waits until the node ends it.
    pub async fn ended(&mut self) {
        while let Ok(Some(_)) = self.responses.message().await {}
    }
}

impl ForgedIdentity {
    /// Targets `node`, claiming `name` and `id`.
    ///
    /// # Errors
    ///
    /// When the node does not report its identity.
    pub fn to(node: &Node, name: &str, id: u64) -> Result<Self> {
        let status = node.query(&["cluster", "status"])?;
        let cluster = status["cluster_id"].as_str().context("no cluster")?;
        let nodes = status["nodes"].as_array().context("no nodes")?;
        let row = nodes.iter().find(|row| row["node"] == node.name());
        let row = row.context("the node is no member")?;
        Ok(Self {
            name: name.to_owned(),
            id,
            cluster: u64::from_str_radix(cluster, 16)?,
            to: (
                node.config().peers.to_string(),
                row["id"].as_u64().context("no id")?,
            ),
            incarnation: row["incarnation"].as_u64().context("no life")?,
        })
    }

    fn header(&self) -> Option<api::Header> {
        Some(api::Header {
            cluster_id: self.cluster,
            from: self.id,
            to: self.to.1,
        })
    }

    fn vote(&self, committed: bool) -> Option<api::Vote> {
        Some(api::Vote {
            term: TERM,
            candidate: self.id,
            committed,
        })
    }

    /// A log that is longer than any other.
    pub(crate) fn last_log_id(&self) -> Option<api::LogId> {
        Some(api::LogId {
            term: TERM,
            leader: self.id,
            index: 1_000_000,
        })
    }

    /// A command that removes the target node.
    fn removal(&self) -> api::Commands {
        let removed = api::NodeRemoved {
            node: self.to.1,
            name: String::new(),
        };
        let kind = Some(api::command::Kind::NodeRemoved(removed));
        api::Commands {
            commands: vec![api::Command { kind }],
        }
    }

    fn hello(&self) -> api::LinkRequest {
        let sender = api::Sender {
            id: self.id,
            name: self.name.clone(),
            incarnation: u64::MAX / 4,
            process: 1,
            session: 1,
            attempt: 1,
        };
        let hello = api::Hello {
            version: 1,
            oldest_version: 1,
            cluster: "test".to_owned(),
            cluster_id: format!("{:016x}", self.cluster),
            sender: Some(sender),
            receiver_id: self.to.1,
            receiver_incarnation: self.incarnation,
            rejects_seen: 0,
            sent_through: 0,
        };
        api::LinkRequest {
            frame: Some(api::link_request::Frame::Hello(hello)),
        }
    }

    async fn call(&self, channel: Channel, call: &str) -> Result<(), Status> {
        let mut raft = RaftClient::new(channel.clone());
        let mut members = MembershipClient::new(channel.clone());
        let mut calls = CallsClient::new(channel.clone());
        let (header, is_unary) = (self.header(), !call.starts_with("Stream"));
        match call.trim_start_matches("Stream") {
            "AppendEntries" => {
                // No previous entry, so that the state of the log does not matter.
                let request = api::AppendEntriesRequest {
                    header,
                    vote: self.vote(true),
                    previous: None,
                    entries: Vec::new(),
                    committed: None,
                    acknowledged: 0,
                };
                match is_unary {
                    true => raft.append_entries(request).await.map(drop),
                    false => calls
                        .stream_append_entries(tokio_stream::once(request))
                        .await
                        .map(drop),
                }
            }
            "Vote" => {
                let request = api::VoteRequest {
                    header,
                    vote: self.vote(false),
                    last_log_id: self.last_log_id(),
                };
                raft.vote(request).await.map(drop)
            }
            "InstallSnapshot" => {
                let head = api::SnapshotHead {
                    header,
                    vote: self.vote(true),
                    size: 0,
                };
                let chunk = api::SnapshotChunk {
                    head: Some(head),
                    data: Vec::new(),
                };
                let chunks = tokio_stream::iter([chunk]);
                let refused = raft.install_snapshot(chunks).await.map(drop);
                // The call was authorized, and only its data was rejected.
                refused.or_else(|status| match status.code() {
                    Code::InvalidArgument => Ok(()),
                    _ => Err(status),
                })
            }
            "Join" => {
                let node = api::Member {
                    id: self.id,
                    name: self.name.clone(),
                    address: "127.0.0.1:1".to_owned(),
                };
                let request = api::JoinRequest {
                    cluster: "test".to_owned(),
                    node: Some(node),
                    to: self.to.1,
                };
                members.join(request).await.map(drop)
            }
            "Propose" => {
                let batch = Some(self.removal());
                let request = api::ProposeRequest { header, batch };
                match is_unary {
                    true => members.propose(request).await.map(drop),
                    false => calls
                        .stream_propose(tokio_stream::once(request))
                        .await
                        .map(drop),
                }
            }
            "ReadIndex" => {
                let request = api::ReadIndexRequest { header, vote: None };
                match is_unary {
                    true => members.read_index(request).await.map(drop),
                    false => calls
                        .stream_read_index(tokio_stream::once(request))
                        .await
                        .map(drop),
                }
            }
            "Fetch" => {
                let request = api::FetchRequest { header, applied: 0 };
                members.fetch(request).await.map(drop)
            }
            "RestartLeases" => {
                let request = api::RestartLeasesRequest { header };
                members.restart_leases(request).await.map(drop)
            }
            "Renew" => {
                let request = api::RenewRequest {
                    header,
                    incarnation: 1,
                    lease_ms: 0,
                    drained: false,
                };
                let response = members.renew(request).await?.into_inner();
                match response.removed && !response.renewed {
                    true => Err(Status::permission_denied("it was removed")),
                    false => Ok(()),
                }
            }
            "Progress" => {
                let request = api::ProgressRequest { header };
                members.progress(request).await.map(drop)
            }
            "Change" => {
                let removed = api::RemoveNode {
                    node: self.to.1.to_string(),
                };
                let change = Some(api::change_request::Change::Remove(removed));
                let request = api::ChangeRequest { header, change };
                members.change(request).await.map(drop)
            }
            "TimeoutNow" => {
                let request = api::TimeoutNowRequest {
                    header,
                    holds: Vec::new(),
                };
                members.timeout_now(request).await.map(drop)
            }
            "Reach" => {
                let request = api::ReachRequest { header };
                members.reach(request).await.map(drop)
            }
            "Drain" => {
                let request = api::DrainRequest { header };
                members.drain(request).await.map(drop)
            }
            "Undrain" => {
                let request = api::UndrainRequest { header };
                members.undrain(request).await.map(drop)
            }
            "Report" => {
                let request = api::ReportRequest {
                    header,
                    known_settings: Vec::new(),
                };
                members.report(request).await.map(drop)
            }
            "Open" => Intruder::open_link(&channel, self).await.map(drop),
            "Detour" => {
                let request = api::DetourRequest {
                    from: self.id,
                    to: self.to.1,
                    octets: Vec::new(),
                };
                let mut links = LinkClient::new(channel);
                links.detour(tokio_stream::once(request)).await.map(drop)
            }
            "Hello" => {
                let request = api::HelloRequest {
                    cluster: "test".to_owned(),
                    id: self.id,
                    name: self.name.clone(),
                    cluster_id: self.cluster,
                    ..api::HelloRequest::default()
                };
                let response = members.hello(request).await?.into_inner();
                match response.membership {
                    // The response that non-members get.
                    None => Err(Status::permission_denied("it is not told who is a member")),
                    Some(_) => Ok(()),
                }
            }
            "Connections" => {
                let request = api::ConnectionsRequest {
                    node: self.id,
                    ..Default::default()
                };
                TrafficClient::new(channel)
                    .connections(request)
                    .await
                    .map(drop)
            }
            "Trace" | "TracePayloads" => {
                let request = api::TraceRequest {
                    node: self.id,
                    ..Default::default()
                };
                let mut traffic = TrafficClient::new(channel);
                match call {
                    "Trace" => traffic.trace(request).await.map(drop),
                    _ => traffic.trace_payloads(request).await.map(drop),
                }
            }
            "DrainInstance" => {
                let request = api::DrainInstanceRequest {
                    domain: "a.example".to_owned(),
                    node: self.id,
                    ..Default::default()
                };
                TrafficClient::new(channel)
                    .drain_instance(request)
                    .await
                    .map(drop)
            }
            "Disconnect" => {
                let request = api::DisconnectRequest {
                    domain: "a.example".to_owned(),
                    node: self.id,
                    at: None,
                };
                TrafficClient::new(channel)
                    .disconnect(request)
                    .await
                    .map(drop)
            }
            "Read" => {
                let request = api::ReadRequest {
                    node: self.id,
                    samples: true,
                };
                HistoryClient::new(channel).read(request).await.map(drop)
            }
            "Merge" => {
                let request = api::MergeRequest {
                    removals: Vec::new(),
                    bounces: Vec::new(),
                    node: self.id,
                    changes: Vec::new(),
                };
                JoinsClient::new(channel).merge(request).await.map(drop)
            }
            "Poll" => {
                let request = api::PollRequest {
                    node: self.id,
                    ..Default::default()
                };
                SymptomsClient::new(channel).poll(request).await.map(drop)
            }
            "Pull" => {
                let request = api::PullRequest {
                    node: self.id,
                    ..Default::default()
                };
                EventCopiesClient::new(channel)
                    .pull(request)
                    .await
                    .map(drop)
            }
            "Bounces" => {
                let request = api::BouncesRequest {
                    domain: "a.example".to_owned(),
                    node: self.id,
                    at: None,
                };
                TrafficClient::new(channel).bounces(request).await.map(drop)
            }
            "Offer" => {
                let request = api::OfferRequest { node: self.id };
                RecordsClient::new(channel).offer(request).await.map(drop)
            }
            "Copy" => {
                let request = api::CopyRequest {
                    node: self.id,
                    after: 0,
                };
                RecordsClient::new(channel).copy(request).await.map(drop)
            }
            "Waiting" => {
                let request = api::WaitingRequest {
                    node: self.id,
                    ..api::WaitingRequest::default()
                };
                let mut traffic = TrafficClient::new(channel);
                traffic.waiting(request).await.map(drop)
            }
            "Remotes" => {
                let request = api::RemotesRequest {
                    node: self.id,
                    ..api::RemotesRequest::default()
                };
                let mut traffic = TrafficClient::new(channel);
                traffic.remotes(request).await.map(drop)
            }
            "Test" => {
                let request = api::TestRequest {
                    domain: "far.example".to_owned(),
                    from: None,
                };
                let mut traffic = TrafficClient::new(channel);
                traffic.test(request).await.map(drop)
            }
            other => panic!("{other} is no call of peers"),
        }
    }
}

fn batch(first_seq: u64, (domain, registration): (&str, u64), xml: &str) -> api::LinkRequest {
    let destination = api::Destination {
        name: domain.to_owned(),
        is_subdomain: false,
        registration,
    };
    let parcel = api::Parcel {
        destination: 0,
        count: 1,
        stanzas: xml.as_bytes().to_vec(),
    };
    let batch = api::Batch {
        first_seq,
        rejects_seen: 0,
        destinations: vec![destination],
        parcels: vec![parcel],
        ack_now: false,
    };
    api::LinkRequest {
        frame: Some(api::link_request::Frame::Batch(batch)),
    }
}

impl Dialer for Intruder {
    fn dial(
        &self,
        peer: &PeerAddress,
    ) -> std::pin::Pin<Box<dyn Future<Output = io::Result<Box<dyn PeerStream>>> + Send>> {
        let (tls, address) = (self.tls.clone(), peer.address.clone());
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            let Some(tls) = tls else {
                return Ok(Box::new(stream) as Box<dyn PeerStream>);
            };
            // Every node certificate is also valid for `localhost`, for local API clients.
            let host = ServerName::try_from("localhost").map_err(io::Error::other)?;
            let stream = TlsConnector::from(tls).connect(host, stream).await?;
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }
}
